package gatewayfence

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// This file has the objects on a server. A record is a row of the sidecar's table meta, with the
// generation that one database requires. One more row has a stamp, which changes with every record.

const (
	// ReadProcedure returns the records. Every user's account may call it. Its definer must be an
	// account with flavor.AccountPrefix, because the process list shows the definer during a call,
	// and a fence must wait for that connection.
	ReadProcedure = flavor.Sidecar + ".required_generations"
	// WriteProcedure raises a record.
	WriteProcedure = flavor.Sidecar + ".require_generation"

	store        = flavor.Sidecar + ".meta"
	recordPrefix = "vschema "
	isRecord     = "name LIKE '" + recordPrefix + "%'"
	stampRow     = "'vschemas'"
	// MariaDB's read_only is an enumeration.
	isWritable = "CONCAT(@@global.read_only) IN ('0', 'OFF')"
	// MariaDB would store the result of UUID alone as 16 bytes.
	newStamp = "CAST(CONCAT(UUID(), '') AS BINARY)"
	// noLimit overrides the session's sql_select_limit.
	noLimit = " LIMIT 1000000"
)

// Key identifies the record of a database. It is a hash, because every user can read the records,
// and must not learn the names of other databases.
type Key string

// KeyOf returns the Key of a database. A database that is created again keeps it, so that a gateway
// which knows only the dropped one is stopped.
func KeyOf(database string) Key {
	sum := sha256.Sum256([]byte(database))
	return Key(recordPrefix + hex.EncodeToString(sum[:16]))
}

// ReadDefinition returns the parameter list and body of ReadProcedure. It runs on a pooled
// connection that already has a client's settings, so it must work under all of them.
func ReadDefinition() string {
	return strings.Join([]string{
		"(known varbinary(64)) BEGIN",
		// A server becomes writable only after it has applied its predecessor's records, so this is
		// read first. For the same reason, the stamp is read before the records.
		"DECLARE writable int DEFAULT " + isWritable + ";",
		"DECLARE big_selects int DEFAULT @@session.sql_big_selects;",
		"DECLARE stamp varbinary(64);",
		"SET SESSION sql_big_selects = 1;",
		"SELECT IFNULL(MAX(value), '') INTO stamp FROM " + store + " WHERE name = " + stampRow + noLimit + ";",
		// All values are binary, so character_set_results does not apply.
		"SELECT stamp, CAST(writable AS BINARY) UNION ALL",
		"SELECT name, value FROM " + store + " WHERE " + isRecord + " AND stamp <> known" + noLimit + ";",
		"SET SESSION sql_big_selects = big_selects;",
		// With autocommit off, the reads have begun a transaction.
		"COMMIT AND NO CHAIN NO RELEASE;",
		"END",
	}, " ")
}

// WriteDefinition returns the parameter list and body of WriteProcedure. It returns the stored
// generation, which never falls unless it equals the parameter replaces.
func WriteDefinition() string {
	const stored = "CAST(value AS UNSIGNED)"
	return strings.Join([]string{
		"(record varbinary(64), generation bigint unsigned, replaces bigint unsigned) BEGIN",
		// MariaDB would let the definer write to a fenced server.
		"IF NOT " + isWritable + " THEN",
		fmt.Sprintf("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = %d,", errno.OptionPrevents),
		"MESSAGE_TEXT = 'The server is running with the --read-only option so it cannot record a generation';",
		"END IF;",
		// The caller must not reach the other rows, such as the keys of atomic commits.
		"IF record LIKE '" + recordPrefix + "%' THEN",
		// The stamp comes second, because a reader may use READ UNCOMMITTED.
		"INSERT INTO " + store + " (name, value) VALUES (record, generation), (" + stampRow + ", " + newStamp + ")",
		"ON DUPLICATE KEY UPDATE value = CASE WHEN name = " + stampRow + " THEN " + newStamp,
		"WHEN " + stored + " < generation OR " + stored + " = replaces THEN CAST(generation AS BINARY)",
		"ELSE value END;",
		"SELECT value FROM " + store + " WHERE name = record LIMIT 1;",
		"END IF;",
		"END",
	}, " ")
}

// Records is what a server requires of gateways.
type Records struct {
	// Stamp changes whenever Generations does. It is empty if there is no record.
	Stamp string
	// Generations is empty if Stamp is the one that the caller has passed to Read.
	Generations map[Key]uint64
	// Writable is false for a replica, which may not have all records yet.
	Writable bool
}

// Read returns the records of a server. c must be outside a transaction, and must be closed after
// an error. known is a Stamp whose records the caller has, or "".
func Read(ctx context.Context, c *client.Conn, known string) (Records, error) {
	_, rows, err := c.QueryAll(ctx, fmt.Sprintf("CALL %s(x'%x')", ReadProcedure, known))
	if err != nil {
		return Records{}, fmt.Errorf("read the required vschema generations: %w", err)
	}
	r := Records{Generations: map[Key]uint64{}}
	for _, row := range rows {
		if name := row[0].String(); strings.HasPrefix(name, recordPrefix) {
			r.Generations[Key(name)], _ = strconv.ParseUint(row[1].String(), 10, 64) // 0 requires nothing
		} else {
			r.Stamp = name
			r.Writable = row[1].String() == "1"
		}
	}
	return r, nil
}

// write calls WriteProcedure.
func write(ctx context.Context, c *client.Conn, database string, generation, replaces uint64) (stored uint64, _ error) {
	_, rows, err := c.QueryAll(ctx,
		fmt.Sprintf("CALL %s('%s', %d, %d)", WriteProcedure, KeyOf(database), generation, replaces))
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("got %d rows, expected one", len(rows))
	}
	if err != nil {
		return 0, fmt.Errorf("record the vschema generation of %s: %w", database, err)
	}
	return strconv.ParseUint(rows[0][0].String(), 10, 64)
}

// Export returns the records of a primary that is about to be replaced by other shards. c's account
// must be able to read the sidecar database.
func Export(ctx context.Context, c *client.Conn) (map[Key]uint64, error) {
	_, rows, err := c.QueryAll(ctx, "SELECT name, value FROM "+store+" WHERE "+isRecord+noLimit)
	if err != nil {
		return nil, fmt.Errorf("read the required vschema generations: %w", err)
	}
	records := map[Key]uint64{}
	for _, row := range rows {
		records[Key(row[0].String())], _ = strconv.ParseUint(row[1].String(), 10, 64) // 0 requires nothing
	}
	return records, nil
}

// Import raises the records of a primary to those of several others. Its shard must not be serving,
// so that no fence writes them meanwhile. c's account must be able to write the sidecar database.
func Import(ctx context.Context, c *client.Conn, exported []map[Key]uint64) error {
	highest := map[Key]uint64{}
	for _, records := range exported {
		for key, generation := range records {
			highest[key] = max(highest[key], generation)
		}
	}
	if len(highest) == 0 {
		return nil
	}
	have, err := Export(ctx, c)
	if err != nil {
		return err
	}
	var rows []string
	for key, generation := range highest {
		if generation > have[key] {
			rows = append(rows, fmt.Sprintf("(x'%x', %d)", key, generation))
		}
	}
	const rowsPerStatement = 5000
	for batch := range slices.Chunk(rows, rowsPerStatement) {
		values := strings.Join(batch, ", ") + ", (" + stampRow + ", " + newStamp + ")"
		if _, err := c.Exec(ctx, "REPLACE INTO "+store+" (name, value) VALUES "+values); err != nil {
			return fmt.Errorf("copy the required vschema generations: %w", err)
		}
	}
	return nil
}
