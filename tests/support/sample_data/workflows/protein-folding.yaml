workflow: protein-folding
description: Predicts the structure of a protein on the GPU cluster.
params: {protein: P69905}
tasks:
  search: {shell: "fetch-reference uniref90 > /dev/null"}
  predict:
    needs: [search]
    resources: {gpus: 1, memory: 64GiB}
    shell: fold-protein {{ params.protein }}
