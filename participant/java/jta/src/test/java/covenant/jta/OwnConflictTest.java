package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;

class OwnConflictTest {
  @Test
  void oneInstanceIsRepeatedEachTime() throws Exception {
    var conflict = new ConflictException("409", null);
    var runs = new AtomicInteger();
    try (Shop shop = Shop.Driver.PGJDBC.shop()) {
      shop.covenant.run(
          null,
          tx -> {
            if (runs.incrementAndGet() < 4) {
              throw conflict;
            }
            return null;
          });
    }
    assertEquals(4, runs.get());
  }
}
