package covenant.spring;

import covenant.jta.Call;
import covenant.jta.Covenant;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.http.HttpClient;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpMethod;
import org.springframework.http.HttpRequest;
import org.springframework.http.HttpStatusCode;
import org.springframework.http.client.ClientHttpRequestExecution;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.http.client.ClientHttpResponse;
import org.springframework.http.client.JdkClientHttpRequestFactory;
import org.springframework.web.client.RestClient;

/**
 * Carries the thread's transaction to the services that one client calls. Each of them must take
 * part, and a request outside a transaction is refused.
 *
 * <p>It reads the whole response. With a status of 2xx the service's work has then joined the
 * transaction, even if the client cannot convert the body afterwards. After any other status or an
 * I/O error it has not, and the call may be repeated.
 */
public final class CovenantInterceptor implements ClientHttpRequestInterceptor {
  private final Covenant covenant;

  /** A client that gets this without {@link #applyTo} must not follow redirects. */
  public CovenantInterceptor(Covenant covenant) {
    this.covenant = covenant;
  }

  /**
   * Adds this interceptor, and an HTTP client that follows no redirect and waits until the
   * deadline.
   */
  public void applyTo(RestClient.Builder builder) {
    HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    builder.requestInterceptor(this);
    builder.requestFactory((uri, method) -> {
      JdkClientHttpRequestFactory factory = new JdkClientHttpRequestFactory(http);
      factory.setReadTimeout(covenant.transaction().timeLeft());
      return factory.createRequest(uri, method);
    });
  }

  @Override
  public ClientHttpResponse intercept(
      HttpRequest request, byte[] body, ClientHttpRequestExecution execution) throws IOException {
    Call call = covenant.transaction().call(Call.targetOf(request.getURI()));
    String receipt = null;
    try {
      request.getHeaders().set(Call.CONTEXT_HEADER, call.context());
      Complete complete;
      try (ClientHttpResponse response = execution.execute(request, body)) {
        receipt = response.getHeaders().getFirst(Call.RECEIPT_HEADER);
        // A gateway may pass these headers on, and the filter would refuse a second receipt.
        HttpHeaders headers = new HttpHeaders();
        response.getHeaders().forEach(headers::put);
        headers.remove(Call.RECEIPT_HEADER);
        complete =
            new Complete(
                response.getStatusCode(),
                response.getStatusText(),
                headers,
                read(request, response));
      }
      // This comes last, so that a call that throws here has never joined the transaction.
      if (complete.getStatusCode.is2xxSuccessful()) {
        call.accept(receipt);
      }
      return complete;
    } finally {
      call.drop(receipt);
    }
  }

  private static InputStream read(HttpRequest request, ClientHttpResponse response)
      throws IOException {
    byte[] body = response.getBody().readNBytes(Call.MAX_BODY_BYTES + 1);
    if (body.length > Call.MAX_BODY_BYTES) {
      String why =
          "a response in a transaction has more than %d bytes; get large data in a call of its own";
      throw new IOException(why.formatted(Call.MAX_BODY_BYTES));
    }
    // HttpURLConnection reports no error if the connection breaks amid the body.
    long promised = response.getHeaders().getContentLength();
    if (body.length < promised && isCounted(request, response)) {
      throw new IOException(
          "the response broke off after %d of %d bytes".formatted(body.length, promised));
    }
    return new ByteArrayInputStream(body);
  }

  /** Whether Content-Length counts the bytes that the client gives. */
  private static boolean isCounted(HttpRequest request, ClientHttpResponse response)
      throws IOException {
    int status = response.getStatusCode().value();
    return !request.getMethod().equals(HttpMethod.HEAD)
        && status != 204
        && status != 304
        && response.getHeaders().getFirst(HttpHeaders.CONTENT_ENCODING) == null;
  }

  /** The components have the names of the interface's methods. */
  private record Complete(
      HttpStatusCode getStatusCode,
      String getStatusText,
      HttpHeaders getHeaders,
      InputStream getBody)
      implements ClientHttpResponse {
    @Override
    public void close() {
      // The connection was released when the body had been read.
    }
  }
}
