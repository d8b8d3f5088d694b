<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.example.plumeria</groupId>
    <artifactId>plumeria-parent</artifactId>
    <version>0.3.0</version>
  </parent>
  <artifactId>plumeria-driver</artifactId>
  <description>Driver for the conformance suite and the fault campaign</description>
  <properties>
    <maven.install.skip>true</maven.install.skip>
    <maven.javadoc.skip>true</maven.javadoc.skip>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.example.plumeria</groupId>
      <artifactId>plumeria</artifactId>
      <version>${project.version}</version>
    </dependency>
  </dependencies>
</project>
