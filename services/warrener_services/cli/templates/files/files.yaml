# The same work for each of many files: a task runs for each line of files.txt. The results come together in counts.txt.
#
#     warrener submit files.yaml --watch
#     ls texts/*.txt > files.txt                     # after other files have come
#
# Paths begin where `warrener up` was started: start it in this folder.

workflow: files

tasks:
  bring:
    for_each: {lines: files.txt}
    stage:
      - {from: "file:{{ item }}", to: "texts/{{ item | basename }}"}

  count:
    needs: [bring]
    for_each: {lines: files.txt, key: item | basename}
    retry: 2
    job:
      shell: wc -w < "texts/$NAME" > "$WARRENER_OUTPUT"
      env: {NAME: "{{ item | basename }}"}

  table:                        # it needs the counts, because it uses them
    job:
      shell: printf '%s\n' $COUNTS > counts.txt
      env: {COUNTS: "{{ tasks.count.output | join(' ') }}"}

  keep:
    needs: [table]
    stage:
      - {from: counts.txt, to: "file:counts.txt"}
