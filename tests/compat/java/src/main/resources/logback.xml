<?xml version="1.0" encoding="UTF-8"?>
<!-- The harness parses the standard output. Set LOG_LEVEL=DEBUG to follow a library. -->
<configuration>
  <appender name="stderr" class="ch.qos.logback.core.ConsoleAppender">
    <target>System.err</target>
    <encoder>
      <pattern>%d{HH:mm:ss.SSS} %level %logger{0}: %msg%n%ex{1}</pattern>
    </encoder>
  </appender>
  <root level="${LOG_LEVEL:-OFF}">
    <appender-ref ref="stderr"/>
  </root>
</configuration>
