package covenant.client;

import static java.lang.System.Logger.Level.WARNING;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import covenant.v1.Transaction.ExecuteRequest;
import io.grpc.Metadata;
import io.grpc.netty.shaded.io.netty.channel.EventLoopGroup;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;

/**
 * Tries the protobuf, gRPC and Guava that the application's build has chosen. It compares no
 * versions, so one that is only untested still runs.
 */
final class Dependencies {
  private static final String PROTOBUF =
      "use com.google.protobuf:protobuf-java 3.25, or 4.28 or later, as a direct dependency";
  private static final String GUAVA =
      "use com.google.guava:guava 31.1 or later, as a direct dependency";
  private static final String GRPC =
      "give all of gRPC one version, 1.59 or later, by importing io.grpc:grpc-bom";

  private static final long PROBE_S = 5;
  private static volatile boolean haveWorked;

  private Dependencies() {}

  /**
   * The part that costs nothing. It only warns of protobuf, which a program with one database does
   * not need.
   */
  static void checkBriefly() {
    try {
      Metadata.Key.of("covenant", Metadata.ASCII_STRING_MARSHALLER);
    } catch (LinkageError e) {
      throw unusable(e, GRPC);
    }
    try {
      for (String name : List.of("MapFieldReflectionAccessor", "GeneratedMessageV3$Builder")) {
        Class.forName("com.google.protobuf." + name, false, Dependencies.class.getClassLoader());
      }
    } catch (ClassNotFoundException | LinkageError e) {
      System.getLogger("covenant").log(WARNING, unusable(e, PROTOBUF).getMessage());
    }
  }

  static void check() {
    if (haveWorked) {
      return;
    }
    try {
      Messages.tryOut();
    } catch (LinkageError e) {
      throw unusable(e, PROTOBUF);
    }
    for (Throwable cause = connectToNothing(); cause != null; cause = cause.getCause()) {
      if (cause instanceof LinkageError) {
        throw unusable(cause, GRPC);
      }
    }
    haveWorked = true;
  }

  /** A class of its own, so that only this fails to load. */
  private static final class Messages {
    static void tryOut() {
      try {
        var request = ExecuteRequest.newBuilder().setTransactionId("probe").build();
        ExecuteRequest.parseFrom(request.toByteArray()).toBuilder().build();
        ErrorInfo.parseFrom(ErrorInfo.newBuilder().putMetadata("a", "b").build().toByteArray());
      } catch (InvalidProtocolBufferException e) {
        throw unusable(e, PROTOBUF);
      }
    }
  }

  /** Parts of gRPC meet only when a connection is made. Nothing can listen on port 0. */
  private static Throwable connectToNothing() {
    EventLoopGroup io = Dialer.ioThread();
    try {
      var nowhere = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);
      var connection = new Connection("localhost:0", nowhere, null, io);
      try {
        return connection.probe(SECONDS.toNanos(PROBE_S)).handle((role, error) -> error).join();
      } finally {
        connection.cut();
      }
    } catch (LinkageError e) {
      return e;
    } finally {
      io.shutdownGracefully(0, 0, SECONDS);
    }
  }

  private static IllegalStateException unusable(Throwable cause, String cure) {
    boolean isGuava = String.valueOf(cause.getMessage()).matches(".*com.google.common.*");
    String why = "Covenant cannot call its coordinator with the libraries of this build (%s); %s";
    return new IllegalStateException(why.formatted(cause, isGuava ? GUAVA : cure), cause);
  }
}
