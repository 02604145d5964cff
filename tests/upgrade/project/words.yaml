workflow: words
publish: [total.txt]
tasks:
  count:
    for_each: texts/{name}.txt
    inputs: texts/{{ name }}.txt
    outputs: counts/{{ name }}.txt
    shell: wc -w < {{ inputs }} > {{ outputs }}
  total:  # The server stops while the first attempt is running.
    inputs: counts/*.txt
    outputs: total.txt
    shell: |
      [ "$WARRENER_ATTEMPT" -gt 1 ] || while [ -d "$PWD" ]; do sleep 1; done
      awk '{n += $1} END {print n}' {{ inputs }} > {{ outputs }}
