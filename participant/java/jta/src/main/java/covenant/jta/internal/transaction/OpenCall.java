package covenant.jta.internal.transaction;

/**
 * A call to another service that has not ended.
 *
 * @param scope where the call began, and so where its work belongs
 * @param child the name of the service's part
 * @param target its name in the transaction's tree
 */
public record OpenCall(Scope scope, String child, String target) {}
