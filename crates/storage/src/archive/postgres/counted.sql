-- A row of keys that is missing, and a copy's own row that was changed, are noticed too. Null: not known yet, for an older version wrote it.
ALTER TABLE keyval_copies
    -- How many rows of keys belong to it.
    ADD COLUMN keys int8,
    -- Of range, epoch, generation, last write and whether it is whole.
    ADD COLUMN checksum int8;
