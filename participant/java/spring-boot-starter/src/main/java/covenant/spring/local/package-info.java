/**
 * The mode in which the application keeps its own transaction managers. This package is internal,
 * and may change in any release.
 */
package covenant.spring.local;
