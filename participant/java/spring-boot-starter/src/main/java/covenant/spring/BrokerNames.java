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
  static final String CURE = "give each factory a name with Brokers.wrap";

  private final String broker;

  /** The bean method of each factory, or null if it has none. */
  private final List<Method> origins = new ArrayList<>();

  /** The place of the factory that has the broker's own name, or -1. */
  private int owner = -1;

  BrokerNames(String broker) {
    this.broker = broker;
  }

  /** Ask the result once, and as late as possible, so that all factories are known by then. */
  synchronized Supplier<String> add(Method origin) {
    if (owner >= 0 && !isPrimary(origins.get(owner))) {
      throw new IllegalStateException(
          "a connection factory has taken the name "
              + broker
              + " before a second one was made; "
              + CURE);
    }
    origins.add(origin);
    return () -> nameOf(origin);
  }

  private static boolean isPrimary(Method origin) {
    return origin != null && AnnotatedElementUtils.hasAnnotation(origin, Primary.class);
  }

  private synchronized String nameOf(Method origin) {
    if (owner < 0 && (isPrimary(origin) || origins.size() == 1)) {
      owner = origins.indexOf(origin);
      return broker;
    }
    if (origin == null
        || origins.stream()
                .filter(one -> one != null && one.getName().equals(origin.getName()))
                .count()
            > 1) {
      throw new IllegalStateException(
          "several connection factories take part, and not each has a bean method of its own name; "
              + CURE);
    }
    return broker + "-" + origin.getName();
  }
}
