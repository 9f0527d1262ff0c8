package covenant.jta.internal.settings;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Map;

/** A statement with its parameters, or the name of a connection's setter with its argument. */
public record Sent(String text, Map<Integer, Object> values) {
  public boolean isSetter() {
    return text.equals("setSchema") || text.equals("setCatalog");
  }

  public void sendOn(Connection connection) throws SQLException {
    if (text.equals("setSchema")) {
      connection.setSchema((String) values.get(1));
    } else if (text.equals("setCatalog")) {
      connection.setCatalog((String) values.get(1));
    } else if (values.isEmpty()) {
      try (Statement statement = connection.createStatement()) {
        statement.execute(text);
      }
    } else {
      try (PreparedStatement statement = connection.prepareStatement(text)) {
        for (var value : values.entrySet()) {
          statement.setObject(value.getKey(), value.getValue());
        }
        statement.execute();
      }
    }
  }

  @Override
  public String toString() {
    return "%.200s %.200s".formatted(text, values.isEmpty() ? "" : values.values()).strip();
  }
}
