text: "quotes \" ' and \\ \n \t é 😀 $HOME `x` {a}"
whole: 3
large: 3000000000
fraction: 0.1
round: 2.0
tiny: 1.0e-30
flag: true
numbers: [1, 2]
empty: []
nested:
  nothing: null
  blank: {}
  mixed: [1, a, true]
  gaps: [1, null]
  lists: [[1, 2], [3]]
  tables: [{a: 1, b: x}, {a: 2, b: z}]
  one_table: [{a: 1}]
  odd key: {"1": false}
numerics: [1, 2.5]
flags: [true, 1]
nulls: [null, null]
