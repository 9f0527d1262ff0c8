package desk;

import static java.nio.charset.StandardCharsets.UTF_8;

import covenant.spring.Brokers;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.XAConnectionFactory;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.Proxy;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.activemq.artemis.jms.client.ActiveMQXAConnectionFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.util.ClassUtils;

/**
 * The desk as a process. A step on its input stops the next transaction that gets there, until the
 * line "go". Its other transactions go on.
 */
final class Replica {
  private static final AtomicReference<String> WANTED = new AtomicReference<>("");
  private static final Semaphore GO = new Semaphore(0);

  public static void main(String[] arguments) {
    SpringApplication.run(new Class<?>[] {Desk.class, Replica.class}, arguments);
    System.out.println("the desk is open");
    new BufferedReader(new InputStreamReader(System.in, UTF_8))
        .lines()
        .forEach(line -> {
          if (line.equals("go")) {
            GO.release();
          } else {
            WANTED.set(line);
          }
        });
    Runtime.getRuntime().halt(0);
  }

  private static void reach(String step) {
    String wanted = WANTED.get();
    boolean isListener = Thread.currentThread().getName().startsWith("desk");
    if (isListener && wanted.equals(step) && WANTED.compareAndSet(wanted, "")) {
      System.out.println("stopped " + step);
      GO.acquireUninterruptibly();
    }
  }

  @EventListener
  void on(Desk.Asked asked) {
    reach("in the listener");
  }

  @Bean
  ConnectionFactory connections(
      Brokers brokers, @Value("${spring.artemis.broker-url}") String url) {
    return brokers.wrapConnectionFactory(
        (XAConnectionFactory) watched(new ActiveMQXAConnectionFactory(url)));
  }

  /** Follows a factory to its XAResources. A commit in one phase is that of an idle listener. */
  private static Object watched(Object target) {
    return Proxy.newProxyInstance(
        Replica.class.getClassLoader(),
        ClassUtils.getAllInterfaces(target),
        (self, method, arguments) -> {
          String name =
              arguments != null && arguments.length == 2 && Boolean.TRUE.equals(arguments[1])
                  ? ""
                  : method.getName();
          reach("before " + name);
          Object result = AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
          reach("after " + name);
          return name.matches("createXA\\w+|getXAResource") ? watched(result) : result;
        });
  }
}
