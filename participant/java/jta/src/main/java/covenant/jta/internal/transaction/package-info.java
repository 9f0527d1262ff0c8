/** An open transaction with its branches, children and calls, for any server. */
package covenant.jta.internal.transaction;
