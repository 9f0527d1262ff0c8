package existing.jta;

import existing.jta.Office.Ticket;
import jakarta.persistence.EntityManager;
import java.util.function.Consumer;

/** The usual ways to change data. Each begins with ticket 1, which is open and has one remark. */
enum Change {
  JDBC("1 closed none 1", office -> office.jdbc.update("UPDATE ticket SET state = 'closed'")),
  BULK_UPDATE("1 closed none 1", office -> office.tickets.closeAll()),
  FIND("1 closed none 1", office -> office.entities.find(Ticket.class, 1).close()),
  QUERY("1 closed none 1", office -> office.tickets.findByState("open").close()),
  FIND_BY_ID("1 closed none 1", office -> office.first().close()),
  REFERENCE("1 closed none 1", office -> office.tickets.getReferenceById(1).close()),
  IN_A_METHOD("1 closed none 1", office -> office.inMethod(() -> office.first().close())),
  PASSED_TO_A_METHOD("1 closed none 1", office -> office.inMethod(office.first()::close)),
  FROM_A_METHOD(
      "1 closed none 1", office -> office.service.execute(status -> office.first()).close()),
  SAVE("1 closed none 1", office -> office.tickets.save(office.first().close())),
  QUERY_AND_SAVE(
      "1 closed none 1", office -> office.tickets.save(office.tickets.findByState("open").close())),
  COPIED_BY_HAND(
      "1 closed none 1",
      office -> {
        Ticket given = office.first().close();
        office.inMethod(() -> office.first().state = given.state);
      }),
  AFTER_SAVE(
      "1 closed desk 1",
      office -> {
        Ticket ticket = office.first().close();
        office.tickets.save(ticket);
        ticket.assign();
      }),
  LOADED_TWICE(
      "1 closed desk 1",
      office -> {
        Ticket ticket = office.service.execute(status -> office.first());
        office.inMethod(() -> office.first().assign());
        ticket.close();
      }),
  SAVED_AND_LOADED_AGAIN(
      "1 closed desk 1",
      office -> {
        office.tickets.save(office.service.execute(status -> office.first()).close());
        office.inMethod(() -> office.first().assign());
      }),
  NEW("1 open none 1, 2 closed none 0", office -> office.tickets.save(new Ticket(2)).close()),
  OWN_ENTITY_MANAGER(
      "1 open none 1, 2 open none 0",
      office -> {
        try (EntityManager own = office.factory.createEntityManager()) {
          own.persist(new Ticket(2));
        }
      }),
  CASCADE("1 open none 2", office -> office.first().remark()),
  BOTH_SIDES(
      "1 open none 2",
      office -> {
        var remark = office.first().remark();
        office.inMethod(() -> office.entities.persist(remark));
      }),
  CASCADE_AND_SAVE(
      "1 open none 1, 2 open none 1",
      office -> {
        Ticket ticket = office.tickets.save(new Ticket(2));
        ticket.remark();
        office.tickets.save(ticket);
      }),
  OUTDATED_AND_SAVED(
      "1 closed desk 1",
      office -> {
        Ticket ticket = office.first();
        office.inMethod(() -> office.first().assign());
        office.tickets.save(ticket.close());
      }),
  DETACHED(
      Change.BEFORE,
      office -> {
        Ticket ticket = office.first();
        office.entities.detach(ticket);
        ticket.close();
      }),
  ORPHAN("1 open none 0", office -> office.first().remarks.clear()),
  DELETE("", office -> office.tickets.delete(office.first().close()));

  static final String BEFORE = "1 open none 1";

  final String after;
  final Consumer<Office> work;

  Change(String after, Consumer<Office> work) {
    this.after = after;
    this.work = work;
  }
}
