package covenant.spring;

import covenant.jta.Covenant;
import covenant.jta.CovenantResource;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.XAConnection;
import jakarta.jms.XAConnectionFactory;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Supplier;
import org.messaginghub.pooled.jms.JmsPoolConnectionFactory;
import org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.SimpleInstantiationStrategy;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.UnboundElementsSourceFilter;
import org.springframework.boot.jms.XAConnectionFactoryWrapper;
import org.springframework.context.ApplicationContext;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Makes JMS brokers take part in transactions as XA resources. The bean exists if covenant.broker
 * is set, and Spring Boot gives it the connection factory that it configures.
 */
public final class Brokers
    implements XAConnectionFactoryWrapper, SmartInitializingSingleton, DisposableBean {
  /** The bean that Spring Boot makes beside the factory that it gives to the wrapper. */
  private static final String PLAIN = "nonXaJmsConnectionFactory";

  private static final String BOOTS = "jmsConnectionFactory";

  private final Covenant covenant;
  private final ApplicationContext context;
  private final Wiring wiring;
  private final List<JmsPoolConnectionFactory> pools = new CopyOnWriteArrayList<>();

  private final BrokerNames names;

  /** Each registers the resource of a factory whose name is known only at the end of the start. */
  private final List<Supplier<CovenantResource>> unnamed = new CopyOnWriteArrayList<>();

  private volatile boolean hasStarted;

  Brokers(Covenant covenant, ApplicationContext context) {
    this.covenant = covenant;
    this.context = context;
    this.wiring = Wiring.of(context.getEnvironment());
    this.names = new BrokerNames(wiring.broker());
  }

  /**
   * Wraps a factory. The only one, or the primary one, has the name in covenant.broker. Any other
   * has that name, a hyphen and the name of its bean method.
   */
  @Override
  public ConnectionFactory wrapConnectionFactory(XAConnectionFactory factory) {
    var origin = SimpleInstantiationStrategy.getCurrentlyInvokedFactoryMethod();

    if (!((hasTwin(origin) ? context.getBean(PLAIN) : factory)
        instanceof ConnectionFactory plain)) {
      throw new IllegalArgumentException(
          "this XAConnectionFactory is no ConnectionFactory; give both to Brokers.wrap");
    }
    Supplier<String> name = names.add(origin);
    Supplier<CovenantResource> resource = SingletonSupplier.of(() -> register(name.get(), factory));
    unnamed.add(resource);
    if (hasStarted) {
      resource.get();
    }
    return pool(resource, factory, plain);
  }

  /** The plain bean leads to one broker, so it serves only the factory that it was made for. */
  private boolean hasTwin(Method origin) {
    if (!context.containsBean(PLAIN)) {
      return false;
    }
    var beans = (ConfigurableListableBeanFactory) context.getAutowireCapableBeanFactory();
    if (origin != null && beans.containsBean(BOOTS)) {
      return origin.getName().equals(beans.getMergedBeanDefinition(BOOTS).getFactoryMethodName());
    }
    if (!unnamed.isEmpty()) {
      throw new IllegalStateException(
          "it is not known which factory " + PLAIN + " belongs to; " + BrokerNames.CURE);
    }
    return true;
  }

  /**
   * Pools a broker's connections, and registers it for recovery.
   *
   * @param name the same in all replicas, and that of no other factory or database
   * @param xa for the sessions that are opened inside a transaction, which join it
   * @param plain for all other sessions; with Artemis it may be the same factory
   */
  public ConnectionFactory wrap(String name, XAConnectionFactory xa, ConnectionFactory plain) {
    CovenantResource resource = register(name, xa);
    return pool(() -> resource, xa, plain);
  }

  private CovenantResource register(String name, XAConnectionFactory xa) {
    var own = (XAConnectionFactory) unguarded(xa);
    String url = urlOf(own);
    if (url.isEmpty()) {
      // The replicas of one application most likely use one broker.
      url = "//broker-of/" + context.getEnvironment().getProperty("spring.application.name", "app");
    }
    return covenant.resource(name, url, () -> link(own.createXAConnection()));
  }

  /** JMS has no way to ask. These are the public getters of ActiveMQ Classic and of Artemis. */
  private static String urlOf(Object factory) {
    for (String name : List.of("getBrokerURL", "toURI")) {
      Method getter = ClassUtils.getMethodIfAvailable(factory.getClass(), name, new Class<?>[0]);
      try {
        if (getter != null) {
          return Objects.toString(getter.invoke(factory), "");
        }
      } catch (ReflectiveOperationException e) {
        return "";
      }
    }
    return "";
  }

  private ConnectionFactory pool(
      Supplier<CovenantResource> resource, XAConnectionFactory xa, ConnectionFactory plain) {
    Object own = unguarded(xa);
    var sessions =
        new JmsSessions(covenant.transactionManager(), resource, wiring.outside().contains("jms"));
    Supplier<JmsPoolXAConnectionFactory> another =
        () -> {
          var pool = configure(new JmsPoolXAConnectionFactory(), own);
          pool.setTransactionManager(sessions.managerForPool());
          return pool;
        };
    JmsPoolXAConnectionFactory xaPool = another.get();
    JmsPoolConnectionFactory plainPool =
        configure(new JmsPoolConnectionFactory(), unguarded(plain));
    // The pool's own context cannot acknowledge a message.
    plainPool.setUseProviderJMSContext(true);
    pools.addAll(List.of(xaPool, plainPool));
    return sessions.factory(new BrokerConnection.Sources(xaPool, plainPool, another));
  }

  /** A factory that is a bean has a proxy, which refuses its messages inside a transaction. */
  private static Object unguarded(Object factory) {
    return Objects.requireNonNullElse(AopProxyUtils.getSingletonTarget(factory), factory);
  }

  private <P extends JmsPoolConnectionFactory> P configure(P pool, Object factory) {
    var strict =
        new NoUnboundElementsBindHandler(BindHandler.DEFAULT, new UnboundElementsSourceFilter());
    Binder.get(context.getEnvironment())
        .bind("covenant.broker-pool", Bindable.ofInstance(pool), strict);
    if (pool.isUseProviderJMSContext()) {
      throw new IllegalArgumentException(
          "covenant.broker-pool.use-provider-jms-context would keep a JMSContext out of transactions; remove it");
    }
    pool.setConnectionFactory(factory);
    return pool;
  }

  private static CovenantResource.Link link(XAConnection connection) throws JMSException {
    try {
      return new CovenantResource.Link(connection.createXASession().getXAResource(), connection);
    } catch (JMSException | RuntimeException e) {
      connection.close();
      throw e;
    }
  }

  @Override
  public void afterSingletonsInstantiated() {
    var factories = context.getBeansOfType(ConnectionFactory.class).keySet();
    hasStarted = true;
    unnamed.forEach(Supplier::get);
    if (pools.isEmpty() && !factories.isEmpty() && !covenant.isInTestMode()) {
      String why =
          "covenant.broker is '%s', but none of the connection factories %s takes part; in the method"
              + " of your bean, return what XAConnectionFactoryWrapper makes of the broker's"
              + " XAConnectionFactory";
      throw new IllegalStateException(why.formatted(wiring.broker(), factories));
    }
  }

  @Override
  public void destroy() {
    pools.forEach(JmsPoolConnectionFactory::stop);
  }
}
