package desk;

import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.messaging.handler.annotation.SendTo;
import org.springframework.transaction.annotation.Transactional;

/** Takes a question from one queue, writes it to the database, and answers on another queue. */
@SpringBootApplication
public class Desk {
  /** Published inside the transaction, after the row is written. */
  public record Asked(String question) {}

  private final JdbcTemplate jdbc;
  private final ApplicationEventPublisher events;

  Desk(JdbcTemplate jdbc, ApplicationEventPublisher events) {
    this.jdbc = jdbc;
    this.events = events;
  }

  @JmsListener(id = "desk", destination = "questions")
  @SendTo("answers")
  @Transactional
  public String answer(String question) {
    jdbc.update("INSERT INTO question (text) VALUES (?)", question);
    events.publishEvent(new Asked(question));
    return question;
  }
}
