package covenant.spring.core;

/** Who has made the pools. */
public enum PoolOrigin {
  STARTER,
  /** The properties name at least one pool of the application or of Spring Boot. */
  APPLICATION
}
