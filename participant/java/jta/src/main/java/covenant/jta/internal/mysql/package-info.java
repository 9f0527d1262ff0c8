/** The branches of MySQL and MariaDB. */
package covenant.jta.internal.mysql;
