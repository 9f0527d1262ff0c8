package covenant.spring;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import org.springframework.context.annotation.Primary;
import org.springframework.core.annotation.AnnotatedElementUtils;

/**
 * Names the XA resources of the factories that come without a name. They may lead to different
 * brokers, so each needs its own, and that must not depend on the order in which beans are made.
 */
final class BrokerNames {
  private final String broker;

  /** The bean method of each factory, or null if it has none. */
  private final List<Method> origins = new ArrayList<>();

  private boolean isTaken;

  BrokerNames(String broker) {
    this.broker = broker;
  }

  /** Ask the result once, and as late as possible, so that all factories are known by then. */
  synchronized Supplier<String> add(Method origin) {
    origins.add(origin);
    return () -> nameOf(origin);
  }

  private synchronized String nameOf(Method origin) {
    boolean isPrimary =
        origin != null && AnnotatedElementUtils.hasAnnotation(origin, Primary.class);
    if (!isTaken && (isPrimary || origins.size() == 1)) {
      isTaken = true;
      return broker;
    }
    if (origin == null
        || origins.stream()
                .filter(one -> one != null && one.getName().equals(origin.getName()))
                .count()
            > 1) {
      throw new IllegalStateException(
          "several connection factories take part, and not each has a bean method of its own name; give each its broker's name with Brokers.wrap");
    }
    return broker + "-" + origin.getName();
  }
}
