<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>covenant</groupId>
    <artifactId>covenant-acceptance</artifactId>
    <version>0.2.0</version>
  </parent>
  <artifactId>acceptance-on-narayana</artifactId>
  <description>The shop with Narayana's starter.</description>

  <dependencies>
    <dependency>
      <groupId>covenant</groupId>
      <artifactId>acceptance-shop</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>covenant</groupId>
      <artifactId>acceptance-shop</artifactId>
      <version>${project.version}</version>
      <type>test-jar</type>
      <scope>test</scope>
    </dependency>
    <dependency>
      <groupId>dev.snowdrop</groupId>
      <artifactId>narayana-spring-boot-starter</artifactId>
      <version>4.0.0</version>
    </dependency>
    <dependency>
      <groupId>io.agroal</groupId>
      <artifactId>agroal-pool</artifactId>
      <version>3.2.1</version>
    </dependency>
    <dependency>
      <groupId>io.agroal</groupId>
      <artifactId>agroal-narayana</artifactId>
      <version>3.2.1</version>
    </dependency>
  </dependencies>
</project>
