/** The branches of databases that have no agent: alone, or through XA. */
package covenant.jta.internal.plain;
