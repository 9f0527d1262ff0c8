package covenant.jta.internal.xa;

import covenant.jta.internal.protocol.Global;

/** A resource manager that has no agent, with the scans that finish its branches. */
public final class Resource {
  public final String tag;
  public final Recovery recovery;
  private final String name;

  public Resource(String name, Recovery recovery) {
    this.name = name;
    this.tag = Global.tag(name);
    this.recovery = recovery;
  }

  public String name() {
    return name;
  }
}
