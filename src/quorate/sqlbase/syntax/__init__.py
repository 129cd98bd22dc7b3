"""The parser of PostgreSQL's statements. Import its modules directly.

reader          tokens, names and types; quotes has the values of strings
term_parser     expressions; parser has queries and changes of rows; nodes is their tree, which tree_search searches
schema_model    the definitions of tables; routine_model has those of functions, and schema_texts their stored notes
"""
