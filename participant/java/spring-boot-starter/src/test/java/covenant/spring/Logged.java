package covenant.spring;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import java.util.List;
import org.slf4j.LoggerFactory;

/** Collects the starter's warnings and errors while it is open. */
final class Logged implements AutoCloseable {
  private final Logger logger;
  private final ListAppender<ILoggingEvent> events = new ListAppender<>();

  Logged() {
    this("covenant.spring");
  }

  Logged(String name) {
    logger = (Logger) LoggerFactory.getLogger(name);
    events.start();
    logger.setLevel(Level.WARN);
    logger.setAdditive(false);
    logger.addAppender(events);
  }

  /** Each begins with its level. */
  List<String> lines() {
    return events.list.stream().map(one -> one.getLevel() + " " + one.getMessage()).toList();
  }

  @Override
  public void close() {
    logger.detachAppender(events);
    logger.setLevel(null);
  }
}
