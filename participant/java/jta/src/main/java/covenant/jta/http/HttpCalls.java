package covenant.jta.http;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import covenant.jta.Call;
import covenant.jta.CovenantTransaction;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodySubscribers;
import java.net.http.HttpTimeoutException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicReference;

/** Calls a service that takes part in a transaction, with the JDK's HTTP client. */
public final class HttpCalls {
  private HttpCalls() {}

  /**
   * Sends a request, and reads the whole response before the transaction's deadline. With a status
   * of 2xx the service's work has joined the transaction. After any other status or an IOException
   * it has not, and the call may be repeated.
   *
   * @throws covenant.jta.AbortedException if a successful response has no valid receipt
   */
  public static HttpResponse<byte[]> send(
      CovenantTransaction transaction, HttpClient client, HttpRequest request)
      throws IOException, InterruptedException {
    if (client.followRedirects() != HttpClient.Redirect.NEVER) {
      throw new IllegalArgumentException(
          "a call in a transaction follows no redirect; use a client with Redirect.NEVER");
    }
    Call call = transaction.call(Call.targetOf(request.uri()));
    AtomicReference<String> receipt = new AtomicReference<>();
    try {
      HttpRequest carrying =
          HttpRequest.newBuilder(request, (name, value) -> true)
              .setHeader(Call.CONTEXT_HEADER, call.context())
              .build();
      var pending = client.sendAsync(carrying, head -> readBody(head, receipt));
      try {
        HttpResponse<byte[]> response =
            pending.get(transaction.timeLeft().toMillis(), MILLISECONDS);
        if (response.statusCode() / 100 == 2) {
          call.accept(receipt.get());
        }
        return response;
      } finally {
        pending.cancel(true);
      }
    } catch (TimeoutException e) {
      throw new HttpTimeoutException(
          request.uri() + " did not answer before the transaction's deadline");
    } catch (ExecutionException e) {
      throw e.getCause() instanceof IOException cause ? cause : new IOException(e.getCause());
    } finally {
      call.drop(receipt.get());
    }
  }

  private static HttpResponse.BodySubscriber<byte[]> readBody(
      HttpResponse.ResponseInfo head, AtomicReference<String> receipt) {
    receipt.set(head.headers().firstValue(Call.RECEIPT_HEADER).orElse(null));
    ByteArrayOutputStream body = new ByteArrayOutputStream();
    var reader =
        BodySubscribers.ofByteArrayConsumer(chunk -> {
          chunk.ifPresent(body::writeBytes);
          if (body.size() > Call.MAX_BODY_BYTES) {
            String why =
                "a response in a transaction has more than %d bytes; get large data in a call"
                    + " of its own";
            throw new IllegalStateException(why.formatted(Call.MAX_BODY_BYTES));
          }
        });
    return BodySubscribers.mapping(reader, nothing -> body.toByteArray());
  }
}
