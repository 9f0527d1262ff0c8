/** Ends a transaction: it prepares the branches and asks the coordinator, or rolls back. */
package covenant.jta.internal.commit;
