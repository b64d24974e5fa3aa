package redo

import (
	"bytes"
	enchex "encoding/hex"
	"errors"
	"reflect"
	"strings"
	"testing"
)

func TestPack(t *testing.T) {
	for name, in := range map[string][]Statement{
		"none":      nil,
		"one":       {{SQL: []byte("UPDATE t SET a = 1")}},
		"databases": {{SQL: []byte("DELETE FROM t"), Database: "é"}, {SQL: []byte("SAVEPOINT a")}},
		"binary": {{
			SQL: []byte("INSERT INTO t VALUES ('\x00\xff''\\')"), InsertID: 1<<64 - 1, UnixMicro: 1_700_000_000_123_456,
			Affected: 3, Found: true,
		}, {SQL: []byte{}, Affected: -1}},
		"large": {{SQL: bytes.Repeat([]byte{0, '\'', '\\', 0xff}, 2<<20)}, {SQL: []byte("SAVEPOINT a"), InsertID: 7}},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := Unpack(Pack(in))
			if err != nil {
				t.Fatal(err)
			}
			if len(out) != len(in) || len(in) > 0 && !reflect.DeepEqual(out, in) {
				t.Errorf("round trip changed the statements: packed %d, unpacked %d", len(in), len(out))
			}
		})
	}
}

// The record of a transaction that uses one database does not repeat its name.
func TestOneDatabaseKeepsTheEncoding(t *testing.T) {
	sql := []byte("DELETE FROM t")
	got := pack([]Statement{{SQL: sql, Database: "shop"}}, "shop")
	if want := Pack([]Statement{{SQL: sql}}); !bytes.Equal(got, want) {
		t.Errorf("packed %q, want %q", got, want)
	}
}

func TestUnpackRejectsInvalidInput(t *testing.T) {
	whole := Pack([]Statement{{SQL: []byte("UPDATE t SET a = 1"), InsertID: 300}})
	for name, in := range map[string][]byte{
		"empty":            {},
		"other version":    {packVersion - 1},
		"truncated name":   {packVersion, 0, 0, 0, 0, 0, 0, 0, 2, 'x'},
		"truncated text":   whole[:len(whole)-1],
		"truncated number": whole[:2],
		"endless number":   append([]byte{packVersion}, bytes.Repeat([]byte{0xff}, 20)...),
		"huge length":      {packVersion, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 'x'},
	} {
		if _, err := Unpack(in); !errors.Is(err, ErrInvalidEncoding) {
			t.Errorf("%s: %v, want ErrInvalidEncoding", name, err)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(Pack([]Statement{{SQL: []byte("UPDATE t SET a = 1"), InsertID: 300, UnixMicro: 1}, {SQL: []byte("x")}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		out, err := Unpack(b)
		if err != nil {
			return
		}
		again, err := Unpack(Pack(out))
		if err != nil || len(again) != len(out) || len(out) > 0 && !reflect.DeepEqual(again, out) {
			t.Fatalf("%v came back as %v: %v", out, again, err)
		}
	})
}

func TestSetupSQL(t *testing.T) {
	insert := Statement{SQL: []byte("INSERT INTO t (v) VALUES (NOW())"), InsertID: 42, UnixMicro: 1_700_000_000_000_007}
	want := []string{"SET timestamp = 1700000000.000007", "SET insert_id = 42"}
	if got := insert.SetupSQL(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
	plain := Statement{SQL: []byte("SAVEPOINT a")}
	if got := plain.SetupSQL(); got != nil {
		t.Errorf("got %q, want nothing", got)
	}
}

func TestMatchesReplay(t *testing.T) {
	for _, c := range []struct {
		original Statement
		affected uint64
		info     string
		want     bool
	}{
		{Statement{Affected: 2}, 2, "", true},
		{Statement{Affected: 2}, 3, "Rows matched: 2  Changed: 3  Warnings: 0", false},
		{Statement{Affected: 0}, 1, "", false},
		{Statement{Affected: -1}, 7, "", true},
		{Statement{Affected: 2, Found: true}, 1, "Rows matched: 2  Changed: 1  Warnings: 0", true},
		{Statement{Affected: 2, Found: true}, 2, "Rows matched: 3  Changed: 2  Warnings: 0", false},
		{Statement{Affected: 2, Found: true}, 2, "Records: 2  Duplicates: 0  Warnings: 0", true},
	} {
		if got := c.original.MatchesReplay(c.affected, c.info); got != c.want {
			t.Errorf("%+v replayed with %d rows, %q: matches %v, want %v", c.original, c.affected, c.info, got, c.want)
		}
	}
}

// TestVerifySignature checks that a record is rejected if it was modified or created without the
// key.
func TestVerifySignature(t *testing.T) {
	key := Key("secret")
	for _, settings := range []string{"", "SET NAMES utf8mb4 /* signed 00 */"} {
		r := Record{
			TxnID: "t", Participant: "k/0", Coordinator: "k/1", Database: "k", Settings: settings,
			Statements: []Statement{{SQL: []byte("DELETE FROM t")}}, Key: key,
		}
		packed := Pack(r.Statements)
		signed := r.sign(r.Settings, packed)
		if !VerifySignature(key, "t", "k/0", "k/1", "k", signed, packed) {
			t.Errorf("valid signature %q was rejected", signed)
		}
		for what, ok := range map[string]bool{
			"another key":         VerifySignature(Key("other"), "t", "k/0", "k/1", "k", signed, packed),
			"another transaction": VerifySignature(key, "u", "k/0", "k/1", "k", signed, packed),
			"moved bytes":         VerifySignature(key, "tk", "/0", "k/1", "k", signed, packed),
			"other settings":      VerifySignature(key, "t", "k/0", "k/1", "k", "GRANT "+signed, packed),
			"trailing SQL":        VerifySignature(key, "t", "k/0", "k/1", "k", signed+"; GRANT", packed),
			"other statements": VerifySignature(key, "t", "k/0", "k/1", "k", signed,
				Pack([]Statement{{SQL: []byte("DROP TABLE t")}})),
			"no signature": VerifySignature(key, "t", "k/0", "k/1", "k", settings, packed),
		} {
			if ok {
				t.Errorf("%s: signature was accepted", what)
			}
		}
	}
}

// TestStatementsCarryNoRawBytes checks that client data appears in the generated SQL only in
// hexadecimal.
func TestStatementsCarryNoRawBytes(t *testing.T) {
	const evil = "x' OR 1=1 -- \x00\\"
	r := Record{
		TxnID: evil, Participant: evil, Coordinator: evil, Database: evil, Settings: evil,
		Statements: []Statement{{SQL: []byte(evil)}},
	}
	for _, sql := range append(Barrier(evil), string(InsertRecord(&r)), LockRecord(evil), DeleteRecord(evil),
		CountRecord(evil),
		InsertDecision(evil, Commit, []string{evil}), PeerSelectDecision(evil), DeleteDecision(evil),
		SelectHeaders(1, evil)) {
		if strings.Contains(sql, "1=1") || strings.Contains(sql, "\x00") {
			t.Errorf("raw bytes in %q", sql)
		}
	}
}

func TestBranches(t *testing.T) {
	for _, settings := range []string{"", "SET @a = ' /* branches 9 */'"} {
		for branches, want := range map[int]int{0: 1, 1: 1, 3: 3} {
			values := string(RecordValues(&Record{Settings: settings, Branches: branches, Key: Key("k")}))
			fields := strings.Split(values, ", ")
			stored, err := enchex.DecodeString(strings.Trim(fields[8], "x'"))
			if got := Branches(string(stored)); got != want || err != nil {
				t.Errorf("Branches(%q) = %d, want %d: %v", stored, got, want, err)
			}
		}
	}
}
