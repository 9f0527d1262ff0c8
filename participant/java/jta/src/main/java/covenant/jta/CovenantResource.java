package covenant.jta;

import covenant.jta.internal.transaction.Setup;
import covenant.jta.internal.xa.Named;
import covenant.jta.internal.xa.Recovery;
import covenant.jta.internal.xa.Resource;
import covenant.jta.internal.xa.ScanConnection;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.function.Supplier;
import javax.transaction.xa.XAResource;

/**
 * A resource manager that has no agent, such as a message broker. The application finishes its
 * branches, and every replica scans it for those that another one has left.
 */
public final class CovenantResource {
  /** Connects to the resource manager for the scans. */
  @FunctionalInterface
  public interface Connector {
    /** Opens a connection that no transaction uses. It is kept until a call on it fails. */
    Link connect() throws Exception;
  }

  /** The XAResource of a connection, and what closes that connection. */
  public record Link(XAResource resource, AutoCloseable connection) {}

  final Resource resource;

  CovenantResource(String name, Supplier<String> url, Connector connector, Setup setup) {
    Callable<ScanConnection.Link> connect =
        () -> {
          Link link = connector.connect();
          return new ScanConnection.Link(link.resource(), link.connection());
        };
    var recovery =
        new Recovery(
            name,
            url,
            connect,
            setup.directory,
            setup.client,
            setup.background,
            () -> setup.testMode != null);
    this.resource = new Resource(name, recovery);
  }

  /** The name under which the coordinator and its operators know it. */
  public String name() {
    return resource.name();
  }

  /**
   * Makes an XAResource of this resource manager acceptable to {@code enlistResource}. While it is
   * enlisted, the abort of a nested transaction fails the whole transaction.
   */
  public XAResource named(XAResource resource) {
    return new Named(this.resource, Objects.requireNonNull(resource, "resource"), false);
  }

  /**
   * As {@link #named}, for a caller that enlists it again before each use. A nested transaction
   * that has not used it can then abort alone.
   */
  public XAResource watched(XAResource resource) {
    return new Named(this.resource, Objects.requireNonNull(resource, "resource"), true);
  }
}
