package desk;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** The same row, for code that uses JPA. */
@Entity
public class Question {
  @Id private String text;

  protected Question() {}

  public Question(String text) {
    this.text = text;
  }
}
