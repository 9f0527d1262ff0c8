package existing.same;

import java.util.UUID;
import java.util.function.Consumer;
import org.springframework.batch.core.JobParameters;
import org.springframework.batch.core.job.builder.JobBuilder;
import org.springframework.batch.core.launch.JobLauncher;
import org.springframework.batch.core.repository.JobRepository;
import org.springframework.batch.core.step.builder.StepBuilder;
import org.springframework.batch.item.ItemReader;
import org.springframework.context.ApplicationContext;
import org.springframework.transaction.PlatformTransactionManager;

/** A job of Spring Batch 5. */
final class Jobs {
  static final String ITEMS = ItemReader.class.getPackageName();

  private Jobs() {}

  static Object run(ApplicationContext context, Object reader, Consumer<Object> writer)
      throws Exception {
    JobRepository jobs = context.getBean(JobRepository.class);
    var manager = context.getBean(PlatformTransactionManager.class);
    var step =
        new StepBuilder("copy", jobs)
            .<Object, Object>chunk(2, manager)
            .reader((ItemReader<?>) reader)
            .writer(chunk -> chunk.forEach(writer))
            .build();
    var job = new JobBuilder(UUID.randomUUID().toString(), jobs).start(step).build();
    return context.getBean(JobLauncher.class).run(job, new JobParameters()).getStatus();
  }
}
