package covenant.spring;

import covenant.jta.Covenant;
import covenant.jta.CovenantResource;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.XAConnection;
import jakarta.jms.XAConnectionFactory;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Supplier;
import org.messaginghub.pooled.jms.JmsPoolConnectionFactory;
import org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.UnboundElementsSourceFilter;
import org.springframework.boot.jms.XAConnectionFactoryWrapper;
import org.springframework.context.ApplicationContext;

/**
 * Makes JMS brokers take part in transactions as XA resources. The bean exists if covenant.broker
 * is set, and Spring Boot gives it the connection factory that it configures.
 */
public final class Brokers
    implements XAConnectionFactoryWrapper, SmartInitializingSingleton, DisposableBean {
  /** The bean that Spring Boot makes beside the factory that it gives to the wrapper. */
  private static final String PLAIN = "nonXaJmsConnectionFactory";

  private final Covenant covenant;
  private final ApplicationContext context;
  private final Wiring wiring;
  private final List<JmsPoolConnectionFactory> pools = new CopyOnWriteArrayList<>();

  Brokers(Covenant covenant, ApplicationContext context) {
    this.covenant = covenant;
    this.context = context;
    this.wiring = Wiring.of(context.getEnvironment());
  }

  /** Wraps the factory of the broker that covenant.broker names. */
  @Override
  public ConnectionFactory wrapConnectionFactory(XAConnectionFactory factory) {
    if (context.containsBean(PLAIN)) {
      return wrap(wiring.broker(), factory, context.getBean(PLAIN, ConnectionFactory.class));
    }
    if (factory instanceof ConnectionFactory plain) {
      return wrap(wiring.broker(), factory, plain);
    }
    throw new IllegalArgumentException(
        "this XAConnectionFactory is no ConnectionFactory; give both to Brokers.wrap");
  }

  /**
   * Pools a broker's connections, and registers it for recovery.
   *
   * @param name the same in all replicas, and that of no other broker or database
   * @param xa for the sessions that are opened inside a transaction, which join it
   * @param plain for all other sessions; with Artemis it may be the same factory
   */
  public ConnectionFactory wrap(String name, XAConnectionFactory xa, ConnectionFactory plain) {
    var own = (XAConnectionFactory) unguarded(xa);
    CovenantResource resource = covenant.resource(name, () -> link(own.createXAConnection()));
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
