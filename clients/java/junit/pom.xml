<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.example.plumeria</groupId>
    <artifactId>plumeria-parent</artifactId>
    <version>0.1.5</version>
  </parent>
  <artifactId>plumeria-junit</artifactId>
  <description>A throw-away Plumeria cluster for tests with JUnit</description>
  <dependencies>
    <dependency>
      <groupId>org.example.plumeria</groupId>
      <artifactId>plumeria</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter-api</artifactId>
      <version>${junit.version}</version>
      <scope>provided</scope>
    </dependency>
  </dependencies>
</project>
