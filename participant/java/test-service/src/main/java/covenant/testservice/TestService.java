package covenant.testservice;

import covenant.spring.CovenantAutoConfiguration;
import java.net.URI;
import java.util.HashMap;
import java.util.Map;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.tomcat.autoconfigure.servlet.TomcatServletWebServerAutoConfiguration;
import org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration;
import org.springframework.boot.webmvc.autoconfigure.DispatcherServletAutoConfiguration;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.web.servlet.config.annotation.EnableWebMvc;

/**
 * The service that the suite for all of Covenant's libraries drives. The suite kills and restarts
 * it, so it lists its few auto-configurations instead of having Spring Boot try all of them.
 */
@Configuration(proxyBeanMethods = false)
@EnableWebMvc
@ImportAutoConfiguration({
  CovenantAutoConfiguration.class,
  TransactionAutoConfiguration.class,
  TomcatServletWebServerAutoConfiguration.class,
  DispatcherServletAutoConfiguration.class
})
@Import({Endpoints.class, Steps.class})
public class TestService {
  private static final int POOL_SIZE = 20;

  public static void main(String[] arguments) {
    start(System.getenv());
  }

  static ConfigurableApplicationContext start(Map<String, String> environment) {
    return application(environment).run("--covenant.join-callers=true");
  }

  static SpringApplication application(Map<String, String> environment) {
    URI listen = URI.create("http://" + variable(environment, "LISTEN"));
    Map<String, Object> properties = new HashMap<>();
    properties.put("spring.main.banner-mode", "off");
    properties.put("spring.main.log-startup-info", false);
    properties.put("spring.mvc.servlet.load-on-startup", 1);
    properties.put("server.address", listen.getHost());
    properties.put("server.port", listen.getPort());
    properties.put("server.shutdown", "immediate");
    properties.put("covenant.endpoint", variable(environment, "COVENANT_ENDPOINT"));
    properties.put("covenant.keys-in", "orders");
    database(properties, "orders", URI.create(variable(environment, "ORDERS_URL")));
    database(properties, "stock", URI.create(variable(environment, "STOCK_URL")));
    SpringApplication application = new SpringApplication(TestService.class);
    application.setDefaultProperties(properties);
    return application;
  }

  /** Turns an agent's URL into the starter's properties. */
  private static void database(Map<String, Object> properties, String name, URI url) {
    String prefix = "covenant.databases." + name + ".";
    String place = "//" + url.getHost() + ":" + url.getPort() + url.getRawPath();
    boolean isPostgres = url.getScheme().startsWith("postgres");
    properties.put(
        prefix + "url",
        isPostgres
            ? "jdbc:postgresql:" + place
            : "jdbc:mariadb:" + place + "?allowPublicKeyRetrieval=true");
    String[] login = url.getUserInfo().split(":", 2);
    properties.put(prefix + "username", login[0]);
    properties.put(prefix + "password", login.length > 1 ? login[1] : "");
    properties.put(prefix + "hikari.maximum-pool-size", POOL_SIZE);
    properties.put(prefix + "hikari.minimum-idle", 1);
    properties.put(prefix + "hikari.connection-timeout", 5_000);
  }

  private static String variable(Map<String, String> environment, String name) {
    if (!environment.containsKey(name)) {
      throw new IllegalStateException(
          name + " is not set; set COVENANT_ENDPOINT, ORDERS_URL, STOCK_URL and LISTEN");
    }
    return environment.get(name);
  }
}
