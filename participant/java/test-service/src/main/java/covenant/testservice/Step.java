package covenant.testservice;

import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import java.util.List;

/**
 * One step of a request. Exactly one of sql, session, call, nested, parallel, emit, operation, wait
 * and fail is set.
 */
@JsonInclude(JsonInclude.Include.NON_NULL)
record Step(
    String sql,
    String on,
    String session,
    String call,
    String read,
    Integer pad,
    String nested,
    List<Step> parallel,
    List<Step> steps,
    String emit,
    String data,
    String operation,
    @JsonProperty("wait") String waitFor,
    Boolean fail,
    Boolean swallow) {
  List<Step> inner() {
    return steps == null ? List.of() : steps;
  }
}
