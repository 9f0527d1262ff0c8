/**
 * The mode in which a JtaTransactionManager runs all transactions. This package is internal, and
 * may change in any release.
 */
package covenant.spring.jta;
