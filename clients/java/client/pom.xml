<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.example.plumeria</groupId>
    <artifactId>plumeria-parent</artifactId>
    <version>0.3.0</version>
  </parent>
  <artifactId>plumeria</artifactId>
  <description>Client of the Plumeria lock service</description>
</project>
