/** The branches of PostgreSQL. */
package covenant.jta.internal.postgres;
