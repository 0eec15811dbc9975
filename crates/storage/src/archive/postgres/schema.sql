-- What one node holds, or held, of one range.
CREATE TABLE keyval_copies (
    copy int8 GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    node int8 NOT NULL,
    range int4 NOT NULL,
    mesh text NOT NULL,
    -- Nothing is taken from an epoch below.
    fence int8 NOT NULL,
    -- Null when the node holds nothing of the range any more.
    epoch int8,
    generation int8 NOT NULL,
    applied_epoch int8 NOT NULL,
    applied_sequence int8 NOT NULL,
    whole bool NOT NULL,
    -- Not so once the node has done without an archive for a while: then this is an old copy.
    current bool NOT NULL,
    written timestamptz NOT NULL,
    UNIQUE (node, range)
);
CREATE INDEX keyval_copies_of_a_range ON keyval_copies (mesh, range);
CREATE TABLE keyval_keys (
    copy int8 NOT NULL,
    key bytea NOT NULL,
    value bytea NOT NULL,
    -- In milliseconds since 1970; null: never.
    expires int8,
    -- Of the three before.
    checksum int8 NOT NULL,
    PRIMARY KEY (copy, key)
);
