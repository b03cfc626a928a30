<?xml version="1.0" encoding="UTF-8"?>
<!-- Names the jars that Driver.java needs. ../libraries.py sets the version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <groupId>io.kvorum</groupId>
  <artifactId>jetcd-driver</artifactId>
  <version>1</version>

  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>${jetcd.version}</version>
    </dependency>
  </dependencies>
</project>
