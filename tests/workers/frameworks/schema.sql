-- The table that all applications write to. The defaults show which transaction and connection wrote a row.
CREATE TABLE entries (
    key text PRIMARY KEY,
    amount numeric NOT NULL,
    day date NOT NULL,
    release integer NOT NULL,
    transaction bigint NOT NULL DEFAULT txid_current(),
    connection integer NOT NULL DEFAULT pg_backend_pid()
);

-- While this table has a row, each payment waits in its transaction, between the debit and the credit.
CREATE TABLE pauses ();

CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    LOOP
        PERFORM pg_sleep(0.02);
        EXIT WHEN NOT EXISTS (SELECT FROM pauses);
    END LOOP;
    RETURN NEW;
END $$;

CREATE TRIGGER pause BEFORE INSERT ON entries FOR EACH ROW WHEN (NEW.key LIKE 'credit-%') EXECUTE FUNCTION pause();
