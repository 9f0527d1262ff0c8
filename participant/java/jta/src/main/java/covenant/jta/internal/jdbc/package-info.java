/** The JDBC objects that the application gets, and the rules for each of their calls. */
package covenant.jta.internal.jdbc;
