package covenant.client;

import covenant.v1.Event.GetFeedRequest;
import covenant.v1.EventServiceGrpc;
import covenant.v1.Transaction.ExecuteRequest;
import covenant.v1.Transaction.GetTransactionRequest;
import covenant.v1.Transaction.Wait;
import covenant.v1.TransactionServiceGrpc;
import covenant.v1.Types;
import covenant.v1.Types.Presumption;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;

/** Sends Execute, and finds the outcome if no send was answered. */
final class Executions {
  /** How much of Execute's timeout is kept to ask for the outcome, if no send was answered. */
  private static final long LAST_LOOK_NANOS = Duration.ofMillis(500).toNanos();

  private static final Metadata.Key<String> PRESUMPTION =
      Metadata.Key.of("covenant-presumption", Metadata.ASCII_STRING_MARSHALLER);

  private final Link link;
  private volatile boolean hasFeed;

  Executions(Link link) {
    this.link = link;
  }

  Outcome execute(ExecuteRequest request, Presumption presumption, long timeoutNanos) {
    long left = timeoutNanos;
    if (request.getEventsCount() > 0 && !hasFeed) {
      left = checkFeed(left);
    }
    long lastLook = Math.min(LAST_LOOK_NANOS, left / 8);
    try {
      return presumption == Presumption.PRESUMPTION_COMMIT
          ? sendPresumingCommit(request, left - lastLook)
          : send(request, left - lastLook);
    } catch (UnansweredException open) {
      return lookOnceMore(request, open, lastLook / 2);
    }
  }

  private Outcome send(ExecuteRequest request, long timeoutNanos) {
    return Outcome.of(
        link.persist((to, until) -> to.calls().execute(request, until), timeoutNanos));
  }

  /** The presumption applies to a whole stream of calls, so this call does not use the stream. */
  private Outcome sendPresumingCommit(ExecuteRequest request, long timeoutNanos) {
    var headers = new Metadata();
    headers.put(PRESUMPTION, "commit");
    var method = TransactionServiceGrpc.getExecuteMethod();
    return Outcome.of(
        link.persist((to, until) -> to.unary(method, request, headers, until), timeoutNanos)
            .getTransaction());
  }

  /** An older coordinator would commit without the events. Returns the time that is left. */
  private long checkFeed(long timeoutNanos) {
    long until = System.nanoTime() + timeoutNanos;
    try {
      link.ask(
          EventServiceGrpc.getGetFeedMethod(), GetFeedRequest.getDefaultInstance(), timeoutNanos);
    } catch (UnansweredException silent) {
      String why = "nothing was sent, because it is not known whether events would be published: ";
      throw new NeverSentException(why + silent.getMessage(), silent.getCause());
    }
    hasFeed = true;
    return until - System.nanoTime();
  }

  private Outcome lookOnceMore(ExecuteRequest request, UnansweredException open, long nanos) {
    // After ALREADY_EXISTS, the id's outcome is that of other content.
    if (open.laterRefusal() != null && open.laterRefusal().code() == Status.Code.ALREADY_EXISTS) {
      return unknown(open);
    }
    var lookup =
        GetTransactionRequest.newBuilder()
            .setTransactionId(request.getTransactionId())
            .setCreated(request.getCreated());
    try {
      Outcome seen = get(lookup.build(), nanos);
      if (seen instanceof Outcome.Committed || seen instanceof Outcome.Aborted) {
        // A lookup does not compare the content, so only the request shows that this is its own.
        return send(request.toBuilder().setWait(Wait.WAIT_DECIDED).build(), nanos);
      }
      // NOT_FOUND says nothing about a send that is still under way.
      return seen instanceof Outcome.InProgress ? seen : unknown(open);
    } catch (CovenantException stillOpen) {
      return unknown(open);
    }
  }

  static Outcome unknown(UnansweredException open) {
    return new Outcome.Unknown(Types.Transaction.getDefaultInstance(), open.getMessage());
  }

  Outcome get(GetTransactionRequest request, long nanos) {
    try {
      var method = TransactionServiceGrpc.getGetTransactionMethod();
      return Outcome.of(link.ask(method, request, nanos).getTransaction());
    } catch (UnansweredException open) {
      return unknown(open);
    }
  }
}
