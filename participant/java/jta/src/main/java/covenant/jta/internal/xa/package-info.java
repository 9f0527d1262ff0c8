/** XA resources, and the scans that finish their branches. */
package covenant.jta.internal.xa;
