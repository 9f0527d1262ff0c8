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
  private final Covenant covenant;
  private final ApplicationContext context;
  private final Wiring wiring;
  private final List<JmsPoolXAConnectionFactory> pools = new CopyOnWriteArrayList<>();

  Brokers(Covenant covenant, ApplicationContext context) {
    this.covenant = covenant;
    this.context = context;
    this.wiring = Wiring.of(context.getEnvironment());
  }

  /** Wraps the factory of the broker that covenant.broker names. */
  @Override
  public ConnectionFactory wrapConnectionFactory(XAConnectionFactory factory) {
    return wrap(wiring.broker(), factory);
  }

  /**
   * Pools a broker's connections, and registers it for recovery. A session that is opened inside a
   * transaction joins it, and any other one is an ordinary session.
   *
   * @param name the same in all replicas, and that of no other broker or database
   */
  public ConnectionFactory wrap(String name, XAConnectionFactory factory) {
    // A factory that is a bean has a proxy, which refuses its messages inside a transaction.
    var own =
        (XAConnectionFactory)
            Objects.requireNonNullElse(AopProxyUtils.getSingletonTarget(factory), factory);
    JmsPoolXAConnectionFactory pool = new JmsPoolXAConnectionFactory();
    var strict =
        new NoUnboundElementsBindHandler(BindHandler.DEFAULT, new UnboundElementsSourceFilter());
    Binder.get(context.getEnvironment())
        .bind("covenant.broker-pool", Bindable.ofInstance(pool), strict);
    pool.setConnectionFactory(own);
    pools.add(pool);
    CovenantResource resource = covenant.resource(name, () -> link(own.createXAConnection()));
    boolean allowsOutside = wiring.outside().contains("jms");
    return new JmsSessions(covenant.transactionManager(), resource, allowsOutside).around(pool);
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
    pools.forEach(JmsPoolXAConnectionFactory::stop);
  }
}
