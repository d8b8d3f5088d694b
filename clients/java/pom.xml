<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>org.example.plumeria</groupId>
  <artifactId>plumeria-parent</artifactId>
  <version>0.3.0</version>
  <packaging>pom</packaging>
  <description>Client of the Plumeria lock service</description>
  <url>https://example.org/plumeria</url>
  <licenses>
    <license><name>MIT</name></license>
    <license><name>Apache-2.0</name></license>
  </licenses>

  <modules>
    <module>client</module>
    <module>junit</module>
    <module>spring-boot-starter</module>
    <module>driver</module>
    <module>tests</module>
  </modules>

  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <junit.version>6.1.3</junit.version>
    <spring-boot.version>4.2.1</spring-boot.version>
    <spring-boot-3.version>3.5.16</spring-boot-3.version>
    <shedlock.version>7.12.0</shedlock.version>
    <!-- The JDBC drivers of the tests and benchmarks. -->
    <postgresql.version>42.7.15</postgresql.version>
    <mariadb.version>4.0.0</mariadb.version>
    <mysql.version>26.10.0</mysql.version>
    <sqlite.version>3.55.0.0</sqlite.version>
    <nullaway>ERROR</nullaway>
    <!-- Seconds after which Maven kills the JVM of a module's tests. JUnit's timeout only interrupts a test. -->
    <surefire.timeout>1500</surefire.timeout>
  </properties>

  <dependencies>
    <!-- Only annotations. A program does not need them at run time. -->
    <dependency>
      <groupId>org.jspecify</groupId>
      <artifactId>jspecify</artifactId>
      <version>1.0.1</version>
      <optional>true</optional>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-enforcer-plugin</artifactId>
        <!-- Later versions do not start on Maven 3.8, and then ask for 3.9 instead of the version below. -->
        <version>3.7.0</version>
        <executions>
          <execution><goals><goal>enforce</goal></goals></execution>
        </executions>
        <configuration>
          <rules>
            <requireJavaVersion>
              <version>${maven.compiler.release}</version>
              <message>Plumeria needs Java ${maven.compiler.release} or later, but Maven runs on Java ${java.version}; set JAVA_HOME to a newer JDK</message>
            </requireJavaVersion>
            <requireMavenVersion>
              <version>3.10</version>
              <message>Plumeria needs Maven 3.10 or later, but this is Maven ${maven.version}; install a newer one</message>
            </requireMavenVersion>
          </rules>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.16.0</version>
        <configuration>
          <parameters>true</parameters>
          <compilerArgs>
            <!-- A guard in a try statement is useful without a reference to it. -->
            <!-- A program compiles without the module of the null annotations. -->
            <arg>-Xlint:all,-try,-exports,-processing,-classfile</arg>
          </compilerArgs>
        </configuration>
      </plugin>
      <plugin><artifactId>maven-resources-plugin</artifactId><version>3.5.0</version></plugin>
      <plugin><artifactId>maven-jar-plugin</artifactId><version>3.5.1</version></plugin>
      <plugin><artifactId>maven-install-plugin</artifactId><version>3.2.0</version></plugin>
      <plugin><artifactId>maven-surefire-plugin</artifactId><version>3.7.0</version></plugin>
      <plugin>
        <artifactId>maven-source-plugin</artifactId>
        <version>3.5.0</version>
        <executions>
          <execution><goals><goal>jar-no-fork</goal></goals></execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-javadoc-plugin</artifactId>
        <version>3.12.0</version>
        <executions>
          <execution>
            <goals><goal>jar</goal></goals>
            <!-- A later JDK has further warnings, which must not stop an installation. -->
            <configuration><failOnWarnings>false</failOnWarnings></configuration>
          </execution>
        </executions>
        <configuration>
          <detectOfflineLinks>false</detectOfflineLinks>
          <failOnWarnings>true</failOnWarnings>
          <excludePackageNames>org.example.plumeria.wire</excludePackageNames>
        </configuration>
      </plugin>
      <plugin>
        <groupId>com.diffplug.spotless</groupId>
        <artifactId>spotless-maven-plugin</artifactId>
        <version>3.12.0</version>
        <configuration>
          <java>
            <includes><include>**/*.java</include></includes>
            <excludes><exclude>**/target/**</exclude></excludes>
            <palantirJavaFormat><version>2.103.0</version></palantirJavaFormat>
          </java>
        </configuration>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <!-- Error Prone and NullAway, with all warnings as errors. -->
    <profile>
      <id>lint</id>
      <modules>
        <module>../../bench/libraries/java</module>
        <module>sqltest</module>
      </modules>
      <build>
        <plugins>
          <plugin>
            <artifactId>maven-compiler-plugin</artifactId>
            <configuration>
              <compilerArgs combine.children="append">
                <arg>-Werror</arg>
                <arg>-XDcompilePolicy=simple</arg>
                <arg>--should-stop=ifError=FLOW</arg>
                <arg>-Xplugin:ErrorProne -Xep:NullAway:${nullaway} -XepOpt:NullAway:OnlyNullMarked -XepExcludedPaths:.*/generated-sources/.*</arg>
              </compilerArgs>
              <annotationProcessorPaths combine.children="append">
                <path>
                  <groupId>com.google.errorprone</groupId>
                  <artifactId>error_prone_core</artifactId>
                  <version>2.54.0</version>
                </path>
                <path>
                  <groupId>com.uber.nullaway</groupId>
                  <artifactId>nullaway</artifactId>
                  <version>0.14.4</version>
                </path>
              </annotationProcessorPaths>
            </configuration>
          </plugin>
        </plugins>
      </build>
    </profile>
    <profile>
      <id>bench</id>
      <modules>
        <module>../../bench/libraries/java</module>
      </modules>
    </profile>
    <profile>
      <id>sqltest</id>
      <modules>
        <module>sqltest</module>
      </modules>
    </profile>
    <profile>
      <id>observed</id>
      <modules>
        <module>observed</module>
      </modules>
    </profile>
    <profile>
      <id>kotlintest</id>
      <modules>
        <module>kotlintest</module>
      </modules>
    </profile>
  </profiles>
</project>
