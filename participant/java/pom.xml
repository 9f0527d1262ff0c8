<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <groupId>covenant</groupId>
  <artifactId>covenant-parent</artifactId>
  <version>0.2.0</version>
  <packaging>pom</packaging>
  <description>The Java libraries of Covenant, a two-phase commit coordinator.</description>

  <modules>
    <module>client</module>
    <module>jta</module>
    <module>spring-boot-starter</module>
    <module>test-service</module>
    <module>acceptance</module>
    <module>bench</module>
  </modules>

  <properties>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- The jars are loaded into applications that already run, and earlier releases ran on Java 17. -->
    <maven.compiler.release>17</maven.compiler.release>
    <grpc.version>1.86.0</grpc.version>
    <protobuf.version>4.37.1</protobuf.version>
    <spring-boot.version>4.2.1</spring-boot.version>
    <junit.version>6.1.3</junit.version>
    <postgresql.version>42.7.15</postgresql.version>
    <hikari.version>7.1.0</hikari.version>
    <!-- The last release with an open-source licence. -->
    <liquibase.version>4.33.0</liquibase.version>
    <!-- The tests are short, so a JVM that starts fast is better than one that optimizes. -->
    <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC</argLine>
  </properties>

  <!-- Spring Boot's BOM is not imported here, because every user of the client would inherit it. -->
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>covenant</groupId>
        <artifactId>covenant-client</artifactId>
        <version>${project.version}</version>
      </dependency>
      <dependency>
        <groupId>org.junit</groupId>
        <artifactId>junit-bom</artifactId>
        <version>${junit.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <build>
    <pluginManagement>
      <plugins>
        <plugin>
          <artifactId>maven-resources-plugin</artifactId>
          <version>3.5.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-compiler-plugin</artifactId>
          <version>3.16.0</version>
          <configuration>
            <parameters>true</parameters>
            <proc>none</proc>
            <showWarnings>true</showWarnings>
            <compilerArgs>
              <arg>-Xlint:all</arg>
              <arg>-Werror</arg>
            </compilerArgs>
          </configuration>
        </plugin>
        <plugin>
          <artifactId>maven-surefire-plugin</artifactId>
          <version>3.7.0</version>
          <configuration>
            <!-- The default order depends on the file system. -->
            <runOrder>alphabetical</runOrder>
          </configuration>
        </plugin>
        <plugin>
          <artifactId>maven-jar-plugin</artifactId>
          <version>3.5.1</version>
        </plugin>
        <plugin>
          <artifactId>maven-javadoc-plugin</artifactId>
          <version>3.12.0</version>
          <configuration>
            <!-- A comment says only what the names do not, so not every parameter has a tag. -->
            <doclint>all,-missing</doclint>
            <excludePackageNames>covenant.jta.internal.*:covenant.spring.core:covenant.spring.jta:covenant.spring.local</excludePackageNames>
            <failOnWarnings>true</failOnWarnings>
            <detectOfflineLinks>false</detectOfflineLinks>
            <quiet>true</quiet>
            <additionalJOption>-J-XX:TieredStopAtLevel=1</additionalJOption>
          </configuration>
        </plugin>
        <plugin>
          <artifactId>maven-source-plugin</artifactId>
          <version>3.5.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-install-plugin</artifactId>
          <version>3.2.0</version>
        </plugin>
        <plugin>
          <artifactId>maven-deploy-plugin</artifactId>
          <version>3.2.0</version>
        </plugin>
      </plugins>
    </pluginManagement>
    <plugins>
      <!-- `mvn spotless:apply` formats the code. -->
      <plugin>
        <groupId>com.diffplug.spotless</groupId>
        <artifactId>spotless-maven-plugin</artifactId>
        <version>3.12.0</version>
        <configuration>
          <java>
            <googleJavaFormat>
              <version>2.0.0</version>
            </googleJavaFormat>
          </java>
        </configuration>
        <executions>
          <execution>
            <phase>verify</phase>
            <goals>
              <goal>check</goal>
            </goals>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-checkstyle-plugin</artifactId>
        <version>3.6.0</version>
        <dependencies>
          <dependency>
            <groupId>com.puppycrawl.tools</groupId>
            <artifactId>checkstyle</artifactId>
            <version>14.6.0</version>
          </dependency>
        </dependencies>
        <configuration>
          <!-- Naming the directories leaves out the generated code. -->
          <sourceDirectories>
            <directory>${project.build.sourceDirectory}</directory>
            <directory>${project.build.testSourceDirectory}</directory>
          </sourceDirectories>
          <includeResources>false</includeResources>
          <includeTestResources>false</includeTestResources>
          <checkstyleRules>
            <module name="Checker">
              <module name="FileLength">
                <property name="max" value="500"/>
              </module>
              <module name="TreeWalker">
                <module name="AvoidStarImport"/>
                <module name="CovariantEquals"/>
                <module name="DefaultComesLast"/>
                <module name="EmptyCatchBlock"/>
                <module name="EmptyStatement"/>
                <module name="EqualsHashCode"/>
                <module name="FallThrough"/>
                <!-- TransactionAbortedException says why. -->
                <module name="IllegalInstantiation">
                  <property name="classes" value="covenant.jta.AbortedException"/>
                </module>
                <module name="LocalVariableName"/>
                <module name="MemberName"/>
                <module name="MethodLength">
                  <property name="max" value="70"/>
                </module>
                <module name="MethodName"/>
                <module name="ModifierOrder"/>
                <module name="NeedBraces"/>
                <module name="NoFinalizer"/>
                <module name="OneTopLevelClass"/>
                <module name="ParameterName"/>
                <module name="SimplifyBooleanExpression"/>
                <module name="SimplifyBooleanReturn"/>
                <module name="StringLiteralEquality"/>
                <module name="TodoComment">
                  <property name="format" value="TODO|FIXME"/>
                </module>
                <module name="TypeName"/>
                <module name="UnusedImports"/>
                <module name="UnusedLocalVariable"/>
              </module>
            </module>
          </checkstyleRules>
        </configuration>
        <executions>
          <execution>
            <phase>verify</phase>
            <goals>
              <goal>check</goal>
            </goals>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
