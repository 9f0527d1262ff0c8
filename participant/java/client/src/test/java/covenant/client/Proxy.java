package covenant.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;

/** A TCP proxy that cuts a connection instead of passing on the answer about one id. */
final class Proxy implements AutoCloseable {
  final AtomicInteger lost = new AtomicInteger();

  private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
  private final String id;
  private final int toLose;

  Proxy(Servers.Server server, String id, int toLose) throws IOException {
    this(List.of(server), id, toLose);
  }

  /** A balancer that passes connections to the servers in turn, and loses nothing. */
  Proxy(Servers.Server... servers) throws IOException {
    this(List.of(servers), "", 0);
  }

  private Proxy(List<Servers.Server> servers, String id, int toLose) throws IOException {
    this.id = id;
    this.toLose = toLose;
    background(() -> {
      for (int turn = 0; ; turn = (turn + 1) % servers.size()) {
        int port = Integer.parseInt(servers.get(turn).address().split(":")[1]);
        Socket client = listener.accept();
        Socket upstream = new Socket(InetAddress.getLoopbackAddress(), port);
        background(() -> copy(client, upstream, false));
        background(() -> copy(upstream, client, true));
      }
    });
  }

  String url() {
    return "http://127.0.0.1:" + listener.getLocalPort();
  }

  private void copy(Socket from, Socket to, boolean hasAnswers) throws IOException {
    try (from;
        to) {
      to.setTcpNoDelay(true);
      byte[] buffer = new byte[1 << 16];
      for (int size; (size = from.getInputStream().read(buffer)) > 0; ) {
        String text = new String(buffer, 0, size, StandardCharsets.ISO_8859_1);
        if (hasAnswers && text.contains(id) && lost.get() < toLose) {
          lost.incrementAndGet();
          return;
        }
        to.getOutputStream().write(buffer, 0, size);
      }
    }
  }

  private interface Work {
    void run() throws IOException;
  }

  private static void background(Work work) {
    var thread =
        new Thread(() -> {
          try {
            work.run();
          } catch (IOException closed) {
            // Closing a socket is how the proxy's threads are ended.
          }
        });
    thread.setDaemon(true);
    thread.start();
  }

  @Override
  public void close() throws IOException {
    listener.close();
  }
}
