package desk;

import static org.apache.activemq.artemis.api.core.RoutingType.ANYCAST;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import covenant.testing.Servers;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.XAJMSContext;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.Writer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.api.core.QueueConfiguration;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.server.JournalType;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

/** ActiveMQ Artemis in a process of its own, with a journal on disk. */
final class Artemis implements AutoCloseable {
  private static final String READY = "the broker is ready";

  private final int port = Servers.freePort();
  private final Path directory;
  private Process process;

  Artemis() throws IOException {
    directory = Files.createTempDirectory(Path.of("target"), "artemis").toAbsolutePath();
    start();
  }

  /** The broker's process. It ends with the test, which holds its input. */
  public static void main(String[] arguments) throws Exception {
    // On Java 25 Netty avoids Unsafe by default, and the broker then cannot read its journal.
    System.setProperty("io.netty.noUnsafe", "false");
    var settings = new ConfigurationImpl();
    settings.setBrokerInstance(Path.of(arguments[1]).toFile());
    settings.setSecurityEnabled(false).setJournalType(JournalType.NIO).setMaxDiskUsage(-1);
    settings.addAcceptorConfiguration("tcp", "tcp://127.0.0.1:" + arguments[0]);
    // An outage rolls a message back many times, and by default the broker gives up after ten.
    settings.addAddressSetting("#", new AddressSettings().setMaxDeliveryAttempts(-1));
    // Otherwise the first client creates a queue, and a browser fails if a listener is faster.
    for (String queue : List.of("questions", "answers")) {
      settings.addQueueConfiguration(QueueConfiguration.of(queue).setRoutingType(ANYCAST));
    }
    if (!new EmbeddedActiveMQ().setConfiguration(settings).start().getActiveMQServer().isActive()) {
      Runtime.getRuntime().halt(1);
    }
    System.out.println(READY);
    System.in.readAllBytes();
    Runtime.getRuntime().halt(0);
  }

  /** Spring opens a consumer for each transaction, so one that fetches ahead only wastes work. */
  String url() {
    return "tcp://127.0.0.1:" + port + "?consumerWindowSize=0";
  }

  void start() throws IOException {
    process = Servers.java(Artemis.class.getName(), "" + port, directory.toString()).start();
    BufferedReader output = process.inputReader();
    for (String line = ""; !READY.equals(line); line = output.readLine()) {
      assertNotNull(line, "the broker has ended");
    }
    Thread drain = new Thread(() -> discard(output));
    drain.setDaemon(true);
    drain.start();
  }

  private static void discard(BufferedReader output) {
    try {
      output.transferTo(Writer.nullWriter());
    } catch (IOException killed) {
      // The stream is closed with its process.
    }
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }

  private ActiveMQConnectionFactory factory() {
    return new ActiveMQConnectionFactory("tcp://127.0.0.1:" + port);
  }

  void send(String queue, List<String> texts) {
    try (var factory = factory();
        JMSContext context = factory.createContext(JMSContext.SESSION_TRANSACTED)) {
      texts.forEach(text -> context.createProducer().send(context.createQueue(queue), text));
      context.commit();
    }
  }

  /** The texts that wait in a queue, sorted. */
  List<String> browse(String queue) {
    try (var factory = factory();
        JMSContext context = factory.createContext()) {
      List<String> texts = new ArrayList<>();
      Enumeration<?> all = context.createBrowser(context.createQueue(queue)).getEnumeration();
      while (all.hasMoreElements()) {
        texts.add(((Message) all.nextElement()).getBody(String.class));
      }
      return texts.stream().sorted().toList();
    } catch (JMSException e) {
      throw new IllegalStateException(e);
    }
  }

  void empty(String queue) {
    try (var factory = factory();
        JMSContext context = factory.createContext()) {
      int count = browse(queue).size();
      var consumer = context.createConsumer(context.createQueue(queue));
      for (int left = count; left > 0; left--) {
        consumer.receive();
      }
    }
  }

  List<Xid> prepared() {
    try (var factory = factory();
        XAJMSContext context = factory.createXAContext()) {
      return List.of(context.getXAResource().recover(XAResource.TMSTARTRSCAN));
    } catch (XAException e) {
      throw new IllegalStateException(e);
    }
  }
}
