package existing.same;

import covenant.testing.Servers;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.function.Supplier;
import org.springframework.beans.BeanUtils;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.context.ApplicationContext;
import org.springframework.data.domain.Sort;
import org.springframework.data.jpa.repository.support.SimpleJpaRepository;
import org.springframework.jdbc.core.RowMapper;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.util.ClassUtils;

/** Runs a job with each reader of Spring Batch, whose packages differ between its versions. */
final class Readers extends Script {
  private static final String IDS = "SELECT id FROM book ORDER BY id";
  private static final String BOOKS = "FROM book ORDER BY id";
  private static final RowMapper<Integer> ID = (row, number) -> row.getInt(1);

  Readers(ApplicationContext context, String database) {
    super(context, database);
  }

  void jobs() {
    Map<String, Supplier<Object>> readers = new LinkedHashMap<>();
    readers.put(
        "JdbcCursor",
        () ->
            reader(
                "database.builder.JdbcCursor",
                "dataSource",
                source,
                "sql",
                IDS,
                "rowMapper",
                ID,
                "verifyCursorPosition",
                false));
    readers.put("JdbcPaging", this::paging);
    readers.put(
        "JpaCursor",
        () ->
            reader(
                "database.builder.JpaCursor",
                "entityManagerFactory",
                factory,
                "queryString",
                BOOKS));
    readers.put(
        "JpaPaging",
        () ->
            reader(
                "database.builder.JpaPaging",
                "entityManagerFactory",
                factory,
                "queryString",
                BOOKS,
                "pageSize",
                3));
    readers.put("Repository", this::repository);
    readers.put("StoredProcedure", this::procedure);
    readers.forEach((name, reader) -> {
      scene(
          name, () -> see("job", () -> Jobs.run(context, reader.get(), book -> copy(book, false))));
      scene(
          name + " that fails",
          () -> see("job", () -> Jobs.run(context, reader.get(), book -> copy(book, true))));
    });
  }

  /** A chunk has two books, so a failure at the fourth undoes the third. */
  private void copy(Object book, boolean fails) {
    int id = book instanceof Library.Book entity ? entity.id : (Integer) book;
    add(id);
    declineIf(fails && id == 4);
  }

  private Object paging() {
    Object ascending = type("database.Order").getEnumConstants()[0];
    return reader(
        "database.builder.JdbcPaging",
        "dataSource",
        source,
        "selectClause",
        "id",
        "fromClause",
        "book",
        "sortKeys",
        Map.of("id", ascending),
        "rowMapper",
        ID,
        "pageSize",
        3);
  }

  private Object repository() {
    return reader(
        "data.builder.Repository",
        "repository",
        new SimpleJpaRepository<>(Library.Book.class, entities),
        "methodName",
        "findAll",
        "arguments",
        new ArrayList<>(),
        "sorts",
        Map.of("id", Sort.Direction.ASC),
        "pageSize",
        3);
  }

  private Object procedure() {
    boolean isPostgres = database.equals("orders");
    Servers.sql(
        database,
        isPostgres ? "DROP FUNCTION IF EXISTS book_ids" : "DROP PROCEDURE IF EXISTS book_ids");
    Servers.sql(
        database,
        isPostgres
            ? "CREATE FUNCTION book_ids() RETURNS SETOF int LANGUAGE sql AS '" + IDS + "'"
            : "CREATE PROCEDURE book_ids() " + IDS);
    return reader(
        "database.builder.StoredProcedure",
        "dataSource",
        source,
        "procedureName",
        "book_ids",
        "rowMapper",
        ID,
        "verifyCursorPosition",
        false);
  }

  /** The settings are pairs of a builder's method and its argument. */
  private static Object reader(String kind, Object... settings) {
    Object builder = BeanUtils.instantiateClass(type(kind + "ItemReaderBuilder"));
    ReflectionTestUtils.invokeMethod(builder, "name", "books");
    for (int i = 0; i < settings.length; i += 2) {
      ReflectionTestUtils.invokeMethod(builder, (String) settings[i], settings[i + 1]);
    }
    Object reader = ReflectionTestUtils.invokeMethod(builder, "build");
    if (reader instanceof InitializingBean) {
      ReflectionTestUtils.invokeMethod(reader, "afterPropertiesSet");
    }
    return reader;
  }

  private static Class<?> type(String name) {
    return ClassUtils.resolveClassName(Jobs.ITEMS + "." + name, null);
  }
}
