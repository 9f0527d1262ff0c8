package covenant.jta;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;

import covenant.client.CovenantClient;
import covenant.jta.internal.protocol.Directory;
import covenant.jta.internal.support.Background;
import covenant.v1.DatabaseOuterClass.GetDatabaseRequest;
import covenant.v1.DatabaseOuterClass.GetDatabaseResponse;
import covenant.v1.DatabaseServiceGrpc.DatabaseServiceImplBase;
import io.grpc.Server;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.net.InetSocketAddress;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

class DirectoryTest {
  private final BlockingQueue<StreamObserver<GetDatabaseResponse>> asked =
      new LinkedBlockingQueue<>();

  private final class Holding extends DatabaseServiceImplBase {
    @Override
    public void getDatabase(GetDatabaseRequest request, StreamObserver<GetDatabaseResponse> out) {
      asked.add(out);
    }
  }

  private static void answer(StreamObserver<GetDatabaseResponse> out, long seconds) {
    var answer = GetDatabaseResponse.newBuilder();
    answer.getNowBuilder().setSeconds(seconds);
    out.onNext(answer.build());
    out.onCompleted();
  }

  @Test
  @Timeout(30)
  void noTransactionOfABusyApplicationWaitsForARenewal() throws Exception {
    var loopback = new InetSocketAddress("127.0.0.1", 0);
    Server server = NettyServerBuilder.forAddress(loopback).addService(new Holding()).build();
    String endpoint = "http://127.0.0.1:" + server.start().getPort();
    try (var client = CovenantClient.builder().endpoint(endpoint).build();
        var background = new Background()) {
      var directory = new Directory(client, background, name -> false);
      var first = CompletableFuture.supplyAsync(() -> directory.lookUp("orders", 10_000));
      answer(asked.take(), 1);
      assertEquals(1_000, first.get().thenMs());

      // This thread also gives the answer, so a renewal for which it waited would time out.
      while (directory.lookUp("orders", 10_000).thenMs() != 2_000) {
        var renewal = asked.poll(10, MILLISECONDS);
        if (renewal != null) {
          answer(renewal, 2);
        }
      }
    } finally {
      server.shutdownNow();
    }
  }
}
