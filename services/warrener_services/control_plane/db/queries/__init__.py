"""The SQL queries, with one module per group of tables. `Transaction` has an attribute for each class."""
