# Count the words in each file listed in files.txt, and collect the results in counts.txt.
#
#     warrener run files.yaml
#     ls texts/*.txt > files.txt                     # update the list after adding files
#
# Paths are relative to the directory in which `warrener up` was started, so start it here.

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

  table:                        # depends on `count`, because it uses that output
    job:
      shell: printf '%s\n' $COUNTS > counts.txt
      env: {COUNTS: "{{ tasks.count.output | join(' ') }}"}

  keep:
    needs: [table]
    stage:
      - {from: counts.txt, to: "file:counts.txt"}
