<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <groupId>covenant</groupId>
  <artifactId>covenant-bench-seata</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <description>The jars of Seata's server and client. Only a benchmark with Seata downloads them.</description>

  <properties>
    <!-- The last release whose server is in Maven Central. The benchmark is compiled against the same one. -->
    <seata.version>2.0.0</seata.version>
  </properties>

  <dependencies>
    <dependency>
      <groupId>io.seata</groupId>
      <artifactId>seata-server</artifactId>
      <version>${seata.version}</version>
      <exclusions>
        <!-- It would take the place of the server's own logger. -->
        <exclusion>
          <groupId>org.slf4j</groupId>
          <artifactId>slf4j-log4j12</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>io.seata</groupId>
      <artifactId>seata-all</artifactId>
      <version>${seata.version}</version>
    </dependency>
  </dependencies>
</project>
