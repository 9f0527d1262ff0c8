package covenant.spring;

import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.context.ApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.listener.AbstractMessageListenerContainer;

/** Stops an application whose listeners would lose messages of a broker that takes part. */
final class ListenerChecks implements SmartLifecycle {
  private final ApplicationContext context;

  ListenerChecks(ApplicationContext context) {
    this.context = context;
  }

  /** The containers exist by now, and have not started. */
  @Override
  public int getPhase() {
    return Integer.MIN_VALUE;
  }

  @Override
  public void start() {
    List<Object> all =
        new ArrayList<>(context.getBeansOfType(AbstractMessageListenerContainer.class).values());
    context
        .getBeanProvider(JmsListenerEndpointRegistry.class)
        .forEach(one -> all.addAll(one.getListenerContainers()));
    for (Object one : all) {
      if (one instanceof AbstractMessageListenerContainer container
          && container.getConnectionFactory() instanceof Senders.Joining) {
        check(container);
      }
    }
  }

  private void check(AbstractMessageListenerContainer container) {
    var fields = new DirectFieldAccessor(container);
    boolean joins =
        fields.isReadableProperty(JmsListeners.MANAGER)
            && context
                .getBean(OwnManagers.class)
                .isOurs(fields.getPropertyValue(JmsListeners.MANAGER));
    boolean isTopic = container.isPubSubDomain() || container.getDestination() instanceof Topic;
    Object destination =
        container.getDestination() == null
            ? container.getDestinationName()
            : container.getDestination();
    String listener = "the listener of " + destination;
    if (isTopic && !container.isSubscriptionDurable()) {
      if (joins) {
        throw new IllegalStateException(
            listener
                + " would subscribe anew for each transaction, and miss the messages in between; make its"
                + " subscription durable, or take the transaction manager off its container factory");
      }
    } else if (joins) {
      Duration timeout = context.getBean(CovenantProperties.class).timeout();
      long pollMs = (Long) fields.getPropertyValue("receiveTimeout");
      if (pollMs == 0 || pollMs >= timeout.toMillis()) {
        throw new IllegalStateException(
            listener
                + " may wait for a message for all the time of its transaction; set its receive timeout below covenant.timeout");
      }
    } else {
      String problem =
          listener
              + " receives outside any transaction; make its container factory with DefaultJmsListenerContainerFactoryConfigurer";
      if (!container.isSessionTransacted()
          && container.getSessionAcknowledgeMode() != Session.CLIENT_ACKNOWLEDGE) {
        throw new IllegalStateException(
            problem + ", or make its sessions transacted so that a rollback loses no message");
      }
      LogFactory.getLog(ListenerChecks.class)
          .warn(problem + ". Otherwise a message may come twice");
    }
  }

  @Override
  public void stop() {}

  @Override
  public boolean isRunning() {
    return false;
  }
}
