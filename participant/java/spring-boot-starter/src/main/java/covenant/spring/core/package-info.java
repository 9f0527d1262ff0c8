/** What both modes share. This package is internal, and may change in any release. */
package covenant.spring.core;
