package covenant.jta.http;

import static java.lang.System.Logger.Level.WARNING;
import static java.nio.charset.StandardCharsets.US_ASCII;

import covenant.jta.AbortedException;
import covenant.jta.Call;
import covenant.jta.ConflictException;
import covenant.jta.Covenant;
import covenant.jta.Joined;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.RequestDispatcher;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.Collections;
import java.util.Objects;
import java.util.Set;

/**
 * Runs each request that has the header covenant-context inside its caller's transaction. Other
 * requests pass untouched.
 *
 * <p>The response is held back until the servlet has returned. A status of 2xx then prepares the
 * work, and any other status or an exception rolls it back. Whoever sends the header decides
 * whether the work commits, so let only your own services send it.
 */
public final class CovenantFilter implements Filter {
  private static final System.Logger LOG = System.getLogger(CovenantFilter.class.getName());
  private static final Set<String> CALLERS_FAULTS =
      Set.of("BAD_CONTEXT", "OTHER_LOG", "DEADLINE_EXCEEDED");

  private final Covenant covenant;

  /** Register it for the dispatcher type REQUEST, before any filter that uses a database. */
  public CovenantFilter(Covenant covenant) {
    this.covenant = Objects.requireNonNull(covenant, "covenant");
  }

  /** A filter for a service that joins no caller. It answers such requests with 403. */
  public static Filter refusing(String why) {
    return (in, out, chain) -> {
      if (in instanceof HttpServletRequest request
          && out instanceof HttpServletResponse response
          && request.getHeader(Call.CONTEXT_HEADER) != null) {
        refuse(response, 403, "JOIN_REFUSED", why);
      } else {
        chain.doFilter(in, out);
      }
    };
  }

  @Override
  public void doFilter(ServletRequest in, ServletResponse out, FilterChain chain)
      throws IOException, ServletException {
    if (!(in instanceof HttpServletRequest request && out instanceof HttpServletResponse response)
        || request.getDispatcherType() != DispatcherType.REQUEST
        || request.getHeader(Call.CONTEXT_HEADER) == null) {
      chain.doFilter(in, out);
      return;
    }
    Joined joined;
    try {
      // Two contexts make a malformed one.
      joined =
          covenant.join(
              String.join(",", Collections.list(request.getHeaders(Call.CONTEXT_HEADER))));
    } catch (AbortedException e) {
      refuse(response, CALLERS_FAULTS.contains(e.code()) ? 400 : 503, e.code(), e.getMessage());
      return;
    }
    HeldResponse held = new HeldResponse(response);
    JoinedRequest inside = new JoinedRequest(request);
    try (joined) {
      chain.doFilter(inside, held);
      if (held.finish()) {
        joined.refuseInnerReceipt(response.getHeader(Call.RECEIPT_HEADER));
        if (inside.handled != null) {
          boolean isConflict = joined.isConflict(inside.handled);
          refuse(
              response,
              isConflict ? 409 : 500,
              isConflict ? "CONFLICT" : "REQUEST_FAILED",
              inside.handled.getMessage());
          return;
        }
        response.setHeader(Call.RECEIPT_HEADER, joined.prepare());
      }
    } catch (AbortedException e) {
      refuse(response, e instanceof ConflictException ? 409 : 500, e.code(), e.getMessage());
      return;
    } catch (IOException | ServletException | RuntimeException e) {
      if (!joined.isConflict(e)) {
        throw e;
      }
      refuse(response, 409, "CONFLICT", e.getMessage());
      return;
    }
    held.send();
  }

  /** The body has only the error's code, because the message may quote data. */
  private static void refuse(HttpServletResponse response, int status, String code, String why)
      throws IOException {
    LOG.log(WARNING, "a request in a transaction is answered with {0}: {1}", status, why);
    if (!response.isCommitted()) {
      response.reset();
      response.setStatus(status);
      response.setContentType("text/plain");
      response.getOutputStream().write(("covenant: " + code + "\n").getBytes(US_ASCII));
    }
  }

  private static final class JoinedRequest extends HttpServletRequestWrapper {
    private static final Set<String> EXCEPTION_ATTRIBUTES =
        Set.of(
            "org.springframework.web.servlet.DispatcherServlet.EXCEPTION",
            RequestDispatcher.ERROR_EXCEPTION);

    /** An exception that cut the work short, and that a framework turned into a response. */
    private Throwable handled;

    JoinedRequest(HttpServletRequest request) {
      super(request);
    }

    /** The exception is noted now, because Spring removes it after it has rendered a view. */
    @Override
    public void setAttribute(String name, Object value) {
      super.setAttribute(name, value);
      if (value instanceof Throwable error && EXCEPTION_ATTRIBUTES.contains(name)) {
        handled = error;
      }
    }

    /** Work in another thread would take effect by itself, outside the transaction. */
    @Override
    public AsyncContext startAsync() {
      throw new IllegalStateException(
          "a request in a Covenant transaction cannot be asynchronous; answer it in its own"
              + " thread");
    }

    @Override
    public AsyncContext startAsync(ServletRequest request, ServletResponse response) {
      return startAsync();
    }
  }
}
