<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>covenant</groupId>
    <artifactId>acceptance-existing</artifactId>
    <version>0.2.0</version>
  </parent>
  <artifactId>acceptance-existing-boot-3</artifactId>
  <description>The existing application on Spring Boot 3.5, with the same jar of the starter.</description>

  <properties>
    <spring-boot.version>3.5.16</spring-boot.version>
    <junit.version>5.12.2</junit.version>
    <artemis.group>org.apache.activemq</artemis.group>
    <batch-starter>spring-boot-starter-batch</batch-starter>
    <mybatis-starter.version>3.0.5</mybatis-starter.version>
    <narayana-starter.version>3.5.0</narayana-starter.version>
    <dynamic-starter>dynamic-datasource-spring-boot3-starter</dynamic-starter>
    <dynamic-starter.version>4.3.1</dynamic-starter.version>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-test-autoconfigure</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>
</project>
