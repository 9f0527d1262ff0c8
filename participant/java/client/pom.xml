<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>covenant</groupId>
    <artifactId>covenant-parent</artifactId>
    <version>0.2.0</version>
  </parent>
  <artifactId>covenant-client</artifactId>
  <description>Runs transactions and sagas on a Covenant coordinator, and reads its events.</description>

  <properties>
    <!-- Code that is generated and compiled for one protobuf also runs on later ones, but not on earlier ones. -->
    <oldest-protobuf.version>3.25.0</oldest-protobuf.version>
  </properties>

  <dependencies>
    <dependency>
      <groupId>com.google.protobuf</groupId>
      <artifactId>protobuf-java</artifactId>
      <version>${protobuf.version}</version>
    </dependency>
    <dependency>
      <groupId>io.grpc</groupId>
      <artifactId>grpc-netty-shaded</artifactId>
      <version>${grpc.version}</version>
    </dependency>
    <dependency>
      <groupId>io.grpc</groupId>
      <artifactId>grpc-protobuf</artifactId>
      <version>${grpc.version}</version>
    </dependency>
    <dependency>
      <groupId>io.grpc</groupId>
      <artifactId>grpc-stub</artifactId>
      <version>${grpc.version}</version>
    </dependency>

    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <scope>test</scope>
    </dependency>
    <dependency>
      <groupId>org.postgresql</groupId>
      <artifactId>postgresql</artifactId>
      <version>${postgresql.version}</version>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <resources>
      <!-- The inbox runs the same statements in every language. -->
      <resource>
        <directory>${project.basedir}/../../outbox/sql</directory>
        <targetPath>covenant/client</targetPath>
        <includes>
          <include>outbox.sql</include>
        </includes>
      </resource>
    </resources>
    <plugins>
      <!-- The compiler sees the oldest protobuf first. Applications still get the newest, unless they choose another. -->
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
        <executions>
          <execution>
            <phase>initialize</phase>
            <goals>
              <goal>copy</goal>
              <goal>build-classpath</goal>
            </goals>
            <configuration>
              <artifact>com.google.protobuf:protobuf-java:${oldest-protobuf.version}</artifact>
              <includeScope>compile</includeScope>
              <outputProperty>compile.path</outputProperty>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <executions>
          <execution>
            <id>default-compile</id>
            <configuration>
              <compilerArgs combine.children="append">
                <arg>--class-path</arg>
                <arg>${project.build.directory}/dependency/protobuf-java-${oldest-protobuf.version}.jar${path.separator}${compile.path}</arg>
              </compilerArgs>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <groupId>io.github.ascopes</groupId>
        <artifactId>protobuf-maven-plugin</artifactId>
        <version>5.1.14</version>
        <configuration>
          <protoc>${oldest-protobuf.version}</protoc>
          <sourceDirectories>
            <sourceDirectory>${project.basedir}/../../../proto</sourceDirectory>
          </sourceDirectories>
          <includes>
            <include>covenant/v1/{action,database,event,history,lock,resource,saga,transaction,types}.proto</include>
            <include>covenant/ledger/v1/ledger.proto</include>
          </includes>
          <plugins>
            <plugin kind="binary-maven">
              <groupId>io.grpc</groupId>
              <artifactId>protoc-gen-grpc-java</artifactId>
              <version>${grpc.version}</version>
            </plugin>
          </plugins>
        </configuration>
        <executions>
          <execution>
            <goals>
              <goal>generate</goal>
            </goals>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
