package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;

import covenant.jta.Shop.Driver;
import covenant.jta.internal.support.Background;
import covenant.jta.internal.support.Lease;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A pool never lends a connection again that was cut. */
class LeaseTest {
  /** Otherwise its return races with the failure of a statement in another thread. */
  @ParameterizedTest
  @EnumSource
  void thePoolDropsACutConnectionBeforeItIsReturned(Driver driver) throws Exception {
    Background background = new Background();
    try (Shop shop = driver.shop()) {
      Connection pooled = shop.pools.get(driver == Driver.PGJDBC ? 0 : 1).getConnection();
      List<Boolean> wasDropped = new ArrayList<>();
      InvocationHandler watch =
          (proxy, method, arguments) -> {
            if (method.getName().equals("close")) {
              // HikariCP answers this itself, without asking the driver.
              wasDropped.add(pooled.isClosed());
            }
            try {
              return method.invoke(pooled, arguments);
            } catch (InvocationTargetException e) {
              throw e.getCause();
            }
          };
      Class<?>[] types = {Connection.class};
      var watched = (Connection) Proxy.newProxyInstance(getClass().getClassLoader(), types, watch);
      new Lease(watched, background, 60_000, null).cut();
      assertEquals(List.of(true), wasDropped);
    } finally {
      background.close();
    }
  }
}
