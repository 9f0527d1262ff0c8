/** Follows the settings by which a connection may choose its tenant. */
package covenant.jta.internal.settings;
