"""The `taskd-worker` command.

```text
cluster <-- link -- supervisor -- channel --> handler process --> guard
                        |                            ^ forks
                        +-------- channel --> fork parent (process pool only)
```

The supervisor never imports the application and never blocks, so no handler can delay a heartbeat. Each
handler process leads its own process group, whose guard kills the group if the supervisor dies or freezes.
Live logs and streams pass through `journal`, `collector` and `tails`, and `output_sender` has its own link.
Neither running a task nor stopping it depends on the fork parent.
"""
