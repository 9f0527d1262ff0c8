package covenant.spring.jta;

import covenant.spring.core.Mode;
import javax.sql.DataSource;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;

/** Sets each factory up for JTA. Nothing would flush the entity managers of any other. */
final class JtaFactories implements Mode.Factories {
  @Override
  public void beforeBuild(LocalContainerEntityManagerFactoryBean factory) {
    DataSource source = factory.getDataSource();
    factory.setDataSource(null);
    factory.setJtaDataSource(source);
  }

  @Override
  public void admitLocal(String name, LocalContainerEntityManagerFactoryBean factory) {
    String why =
        "the changes to the entities of %s would never be written; give its persistence unit"
            + " the transaction type JTA, or set covenant.mode=local";
    throw new IllegalStateException(why.formatted(name));
  }
}
