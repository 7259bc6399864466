# The generator skips operations whose request body is CSV, unless it may treat that as a file.
content_type_overrides:
  text/csv: application/octet-stream
# Formatting the generated code would only take time.
post_hooks: []
