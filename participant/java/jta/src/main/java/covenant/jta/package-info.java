/**
 * Jakarta Transactions over the application's own PostgreSQL, MySQL and MariaDB pools, decided by a
 * Covenant coordinator. Start at {@link covenant.jta.Covenant}. The packages below {@code
 * internal}, and whatever this documentation leaves out, change in any release.
 */
package covenant.jta;
