/** Threads, borrowed connections and the causes of errors. */
package covenant.jta.internal.support;
