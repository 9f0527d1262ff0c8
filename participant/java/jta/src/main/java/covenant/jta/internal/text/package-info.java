/** Reads the application's SQL and JDBC calls. */
package covenant.jta.internal.text;
