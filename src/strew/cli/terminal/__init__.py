"""How text reaches a terminal, a pipe or a log: output, tables, progress lines and colours."""
