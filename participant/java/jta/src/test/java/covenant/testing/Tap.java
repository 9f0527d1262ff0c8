package covenant.testing;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.UnaryOperator;

/**
 * A TCP proxy to one of the test's servers. It holds up requests with a text, or loses their
 * answers.
 */
public final class Tap implements AutoCloseable {
  private static final int OVERLAP = 64;

  private final URI server;
  private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
  private final Set<Socket> sockets = ConcurrentHashMap.newKeySet();
  private final AtomicInteger caught = new AtomicInteger();
  private final CountDownLatch released = new CountDownLatch(1);
  private final StringBuffer requests = new StringBuffer();
  private volatile UnaryOperator<String> edit = request -> request;
  private volatile String wanted;
  private volatile boolean holds;
  private volatile boolean refuses;
  private volatile boolean losesWhatFollows;

  public Tap(String url) throws IOException {
    server = URI.create(url);
    start(this::accept);
  }

  /** A URL of the server, changed so that it leads through this proxy. */
  public String redirect(String url) {
    return url.replace(
        server.getHost() + ":" + server.getPort(), "127.0.0.1:" + listener.getLocalPort());
  }

  /** Requests with this text wait until {@link #release}, and are lost at {@link #close}. */
  public void hold(String text) {
    holds = true;
    wanted = text;
  }

  /** Requests with this text arrive, and their connection then carries no more answers. */
  public void loseAnswersTo(String text) {
    wanted = text;
  }

  /** Requests arrive with another text of the same length, if one read has all of it. */
  public void replace(String text, String other) {
    edit = request -> request.replace(text, other);
  }

  /** New connections are closed at once until {@link #release}, as if the server were down. */
  public void refuse() {
    refuses = true;
  }

  /** What the clients have sent since the last call. */
  public String takeRequests() {
    String sent = requests.toString();
    requests.delete(0, sent.length());
    return sent;
  }

  public int caught() {
    return caught.get();
  }

  /** Lets the held requests and all later ones pass. */
  public void release() {
    wanted = null;
    refuses = false;
    released.countDown();
  }

  /**
   * Lets the held requests pass, and loses what follows them on their connections. A client that
   * has given up has sent a cancellation, with which the server may or may not run the request.
   */
  public void releaseWithoutCancellations() {
    losesWhatFollows = true;
    release();
  }

  /** Ends the present connections. */
  public void cut() throws IOException {
    for (Socket socket : sockets) {
      socket.close();
    }
  }

  @Override
  public void close() throws IOException {
    listener.close();
    cut();
    release();
  }

  private void accept() throws IOException {
    while (true) {
      Socket client = listener.accept();
      if (refuses) {
        client.close();
        continue;
      }
      Socket upstream = new Socket(server.getHost(), server.getPort());
      sockets.addAll(Set.of(client, upstream));
      AtomicBoolean isDeaf = new AtomicBoolean();
      start(() -> carry(client, upstream, true, isDeaf));
      start(() -> carry(upstream, client, false, isDeaf));
    }
  }

  private void carry(Socket from, Socket to, boolean isRequest, AtomicBoolean isDeaf)
      throws IOException, InterruptedException {
    try (from;
        to) {
      to.setTcpNoDelay(true);
      byte[] bytes = new byte[1 << 16];
      String tail = "";
      for (int count = from.getInputStream().read(bytes);
          count >= 0;
          count = from.getInputStream().read(bytes)) {
        String seen = tail + new String(bytes, 0, count, ISO_8859_1);
        if (isRequest) {
          requests.append(seen, tail.length(), seen.length());
        }
        String text = wanted;
        if (isRequest
            && text != null
            && seen.indexOf(text, tail.length() - text.length() + 1) >= 0) {
          isDeaf.set(!holds);
          caught.incrementAndGet();
          if (holds) {
            released.await();
          }
          if (losesWhatFollows) {
            to.getOutputStream().write(bytes, 0, count);
            from.getInputStream().transferTo(OutputStream.nullOutputStream());
            return;
          }
        }
        tail = seen.substring(Math.max(0, seen.length() - OVERLAP));
        if (isRequest) {
          String request = new String(bytes, 0, count, ISO_8859_1);
          to.getOutputStream().write(edit.apply(request).getBytes(ISO_8859_1));
        } else if (!isDeaf.get()) {
          to.getOutputStream().write(bytes, 0, count);
        }
      }
    }
  }

  private interface Job {
    void run() throws IOException, InterruptedException;
  }

  private static void start(Job job) {
    Thread thread =
        new Thread(() -> {
          try {
            job.run();
          } catch (IOException | InterruptedException closed) {
            // A socket that closes is how every job ends.
          }
        });
    thread.setDaemon(true);
    thread.start();
  }
}
