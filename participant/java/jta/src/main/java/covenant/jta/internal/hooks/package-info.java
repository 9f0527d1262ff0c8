/**
 * What a framework tells the library, and hears from it. The Spring Boot starter sets these hooks.
 */
package covenant.jta.internal.hooks;
