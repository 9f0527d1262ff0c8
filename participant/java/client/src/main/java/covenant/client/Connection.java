package covenant.client;

import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.Int32Value;
import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.ConnectivityState;
import io.grpc.Context;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.TlsChannelCredentials;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.shaded.io.netty.channel.EventLoopGroup;
import io.grpc.netty.shaded.io.netty.channel.socket.nio.NioSocketChannel;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import java.net.InetSocketAddress;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** One gRPC channel to one address. It is used for as long as its first TCP connection lasts. */
final class Connection {
  private static final int MAX_RESPONSE_BYTES = 32 << 20;

  /** gRPC allows no shorter time. */
  private static final long KEEP_ALIVE_S = 10;

  private static final long KEEP_ALIVE_TIMEOUT_S = 5;
  private static final int SERVING = 1;
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  /** The wrappers are encoded like the messages of grpc.health.v1, which saves a dependency. */
  private static final MethodDescriptor<StringValue, Int32Value> HEALTH =
      MethodDescriptor.newBuilder(
              ProtoUtils.marshaller(StringValue.getDefaultInstance()),
              ProtoUtils.marshaller(Int32Value.getDefaultInstance()))
          .setType(MethodDescriptor.MethodType.UNARY)
          .setFullMethodName("grpc.health.v1.Health/Check")
          .build();

  /** What a server says about itself, the best first. */
  enum Role {
    OWNER,
    STANDBY,
    /** It knows nothing of clusters. */
    OTHER
  }

  /** The credentials that it was opened with; null without TLS. */
  final Credentials.Loaded credentials;

  /** Whether the server is late with its role, or has said that it is a standby. */
  volatile boolean isDoubted;

  private final EventLoopGroup io;
  private final ServerTrust trust;
  private final ManagedChannel channel;
  private volatile CallStream calls;

  Connection(
      String authority,
      InetSocketAddress address,
      Credentials.Loaded credentials,
      EventLoopGroup io) {
    this.credentials = credentials;
    this.io = io;
    this.trust = credentials == null ? null : new ServerTrust(authority, credentials);
    var builder =
        NettyChannelBuilder.forAddress(address, transport())
            .overrideAuthority(authority)
            .eventLoopGroup(io)
            .channelType(NioSocketChannel.class)
            .directExecutor()
            // A retry inside gRPC, even a transparent one, could hide a send that has run.
            .disableRetry()
            .disableServiceConfigLookUp()
            .keepAliveTime(KEEP_ALIVE_S, SECONDS)
            .keepAliveTimeout(KEEP_ALIVE_TIMEOUT_S, SECONDS)
            // A fixed window saves the pings with which gRPC would measure the line.
            .flowControlWindow(NettyChannelBuilder.DEFAULT_FLOW_CONTROL_WINDOW)
            .maxInboundMessageSize(MAX_RESPONSE_BYTES);
    if (credentials != null && !credentials.token.isEmpty()) {
      var headers = new Metadata();
      headers.put(AUTHORIZATION, "Bearer " + credentials.token);
      builder.intercept(MetadataUtils.newAttachHeadersInterceptor(headers));
    }
    this.channel = builder.build();
  }

  private ChannelCredentials transport() {
    if (credentials == null) {
      return InsecureChannelCredentials.create();
    }
    var tls = TlsChannelCredentials.newBuilder().trustManager(trust);
    return (credentials.keys == null ? tls : tls.keyManager(credentials.keys)).build();
  }

  /** Connects, and asks whether the server owns its log. Fails with a {@link Failure}. */
  CompletableFuture<Role> probe(long timeoutNanos) {
    var role = new CompletableFuture<Role>();
    var call = newCall(HEALTH, CallOptions.DEFAULT.withDeadlineAfter(timeoutNanos, NANOSECONDS));
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onMessage(Int32Value health) {
            role.complete(health.getValue() == SERVING ? Role.OWNER : Role.STANDBY);
          }

          @Override
          public void onClose(Status status, Metadata trailers) {
            switch (status.getCode()) {
              case NOT_FOUND, UNIMPLEMENTED, PERMISSION_DENIED, UNAUTHENTICATED ->
                  role.complete(Role.OTHER);
              default -> role.completeExceptionally(notConnected(status, trailers));
            }
          }
        },
        new Metadata());
    call.request(1);
    call.sendMessage(StringValue.of("owner"));
    call.halfClose();
    return role;
  }

  private Failure notConnected(Status status, Metadata trailers) {
    RefusedException refusal = trust == null ? null : trust.refusal(status);
    if (refusal != null) {
      return Failure.refused(refusal);
    }
    Failure failure = Failure.of(status, trailers);
    return failure.refusal != null
        ? failure
        : Failure.neverLeft(failure.getMessage(), status.getCause());
  }

  boolean isReady() {
    return channel.getState(false) == ConnectivityState.READY;
  }

  /** The stream for Execute calls. A stream that has ended is replaced. */
  CallStream calls() {
    CallStream current = calls;
    if (current != null && !current.hasEnded()) {
      return current;
    }
    synchronized (this) {
      if (calls == null || calls.hasEnded()) {
        calls = new CallStream(channel, io);
      }
      return calls;
    }
  }

  <Q, A> A unary(MethodDescriptor<Q, A> method, Q request, long until) throws Failure {
    return unary(method, request, new Metadata(), until);
  }

  <Q, A> A unary(MethodDescriptor<Q, A> method, Q request, Metadata extra, long until)
      throws Failure {
    return unary(method, request, extra, received -> {}, until);
  }

  /** {@code received} gets the headers of the response. */
  <Q, A> A unary(
      MethodDescriptor<Q, A> method,
      Q request,
      Metadata extra,
      Consumer<Metadata> received,
      long until)
      throws Failure {
    var options = CallOptions.DEFAULT.withDeadlineAfter(until - System.nanoTime(), NANOSECONDS);
    var call =
        new SimpleForwardingClientCall<Q, A>(newCall(method, options)) {
          @Override
          public void start(Listener<A> listener, Metadata headers) {
            headers.merge(extra);
            super.start(
                new SimpleForwardingClientCallListener<A>(listener) {
                  @Override
                  public void onHeaders(Metadata answered) {
                    received.accept(answered);
                    super.onHeaders(answered);
                  }
                },
                headers);
          }
        };
    try {
      return ClientCalls.blockingUnaryCall(call, request);
    } catch (StatusRuntimeException error) {
      throw Failure.of(error.getStatus(), error.getTrailers());
    }
  }

  /** The call does not inherit the deadline or the cancellation of a call that is being served. */
  <Q, A> ClientCall<Q, A> newCall(MethodDescriptor<Q, A> method, CallOptions options) {
    Context previous = Context.ROOT.attach();
    try {
      return channel.newCall(method, options);
    } finally {
      Context.ROOT.detach(previous);
    }
  }

  /** Closes the connection once its calls have ended. */
  void retire() {
    channel.shutdown();
    CallStream current;
    synchronized (this) {
      current = calls;
    }
    if (current != null) {
      current.retire();
    }
  }

  /** Closes the connection now. Its calls end without an answer. */
  void cut() {
    channel.shutdownNow();
  }

  boolean isClosed() {
    return channel.isTerminated();
  }

  void awaitClosed(long until) throws InterruptedException {
    channel.awaitTermination(until - System.nanoTime(), NANOSECONDS);
  }
}
