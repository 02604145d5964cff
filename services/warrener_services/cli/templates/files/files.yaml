# Count the words in each file listed in files.txt, and collect the results in counts.txt.
#
#     warrener run files.yaml
#     ls texts/*.txt > files.txt                     # update the list after adding files
#
# Paths are relative to the directory of this file.

workflow: files

tasks:
  bring:
    for_each: {lines: files.txt}
    stage:
      - {from: "file:{{ item }}", to: "texts/{{ item | basename }}"}

  count:
    needs: [bring]
    for_each: {lines: files.txt, key: item | basename}
    retries: 2
    shell: wc -w < texts/{{ item | basename }} > "$WARRENER_OUTPUT"

  table:                        # depends on `count`, because it uses that output
    shell: printf '%s\n' {{ tasks.count.output }} > counts.txt

  keep:
    needs: [table]
    stage:
      - {from: counts.txt, to: "file:counts.txt"}
