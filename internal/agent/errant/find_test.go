package errant

import (
	"bytes"
	"encoding/binary"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// logFile builds a MariaDB binlog from a short description. "list 0-1-5; 0-1-6; 0-2-7" starts after
// 0-1-5 and has two transactions.
func logFile(t *testing.T, text string) []byte {
	t.Helper()
	file := append([]byte("\xfebin"), event(15, 0, make([]byte, 5))...)
	for part := range strings.SplitSeq(text, ";") {
		part = strings.TrimSpace(part)
		if list, ok := strings.CutPrefix(part, "list"); ok {
			triples := parseTriples(t, list)
			body := binary.LittleEndian.AppendUint32(nil, uint32(len(triples)))
			for _, id := range triples {
				body = binary.LittleEndian.AppendUint32(body, id.Domain)
				body = binary.LittleEndian.AppendUint32(body, id.Server)
				body = binary.LittleEndian.AppendUint64(body, id.Seq)
			}
			file = append(file, event(163, 0, body)...)
			continue
		}
		for _, id := range parseTriples(t, part) {
			body := binary.LittleEndian.AppendUint64(nil, id.Seq)
			body = binary.LittleEndian.AppendUint32(body, id.Domain)
			file = append(file, event(162, id.Server, append(body, 0))...)
			file = append(file, event(16, id.Server, make([]byte, 8))...)
		}
	}
	return file
}

func event(kind byte, server uint32, body []byte) []byte {
	b := make([]byte, 19, 19+len(body))
	b[4] = kind
	binary.LittleEndian.PutUint32(b[5:], server)
	binary.LittleEndian.PutUint32(b[9:], uint32(19+len(body)))
	return append(b, body...)
}

func parseTriples(t *testing.T, text string) []gtid.Triple {
	t.Helper()
	list, err := gtid.ParseTriples(text)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// writeBinlogs writes binary logs with an index.
func writeBinlogs(t *testing.T, files ...string) Binlogs {
	t.Helper()
	l := Binlogs{Dir: t.TempDir()}
	var index bytes.Buffer
	for i, text := range files {
		name := "binlog.00000" + string(rune('1'+i))
		index.WriteString("./" + name + "\n")
		if err := os.WriteFile(filepath.Join(l.Dir, name), logFile(t, text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(l.Dir, indexFile), index.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return l
}

func position(t *testing.T, flavor gtid.Flavor, text string) gtid.Position {
	t.Helper()
	p, err := gtid.Parse(flavor, text)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestFindMariaDB(t *testing.T) {
	for name, tt := range map[string]struct {
		own     string
		primary string // its position
		state   string // the primary's gtid_binlog_state
		files   []string
		want    string
		unsaved string
	}{
		"nothing":                    {"0-1-7", "0-1-7", "0-1-7", []string{"list; 0-1-6; 0-1-7"}, "", ""},
		"behind":                     {"0-1-7", "0-1-9", "0-1-9", []string{"list; 0-1-6; 0-1-7"}, "", ""},
		"a new primary has advanced": {"0-1-7", "0-2-9", "0-1-7,0-2-9", []string{"list; 0-1-6; 0-1-7"}, "", ""},
		"a former primary has more": {"0-1-9", "0-2-8", "0-1-7,0-2-8", []string{"list; 0-1-6; 0-1-7; 0-1-8; 0-1-9"},
			"0-1-8,0-1-9", ""},
		"same sequence number from another server": {"0-1-8", "0-2-8", "0-1-7,0-2-8",
			[]string{"list; 0-1-7; 0-1-8"}, "0-1-8", ""},
		"lagging with an errant transaction": {"0-3-8", "0-1-20", "0-1-20",
			[]string{"list; 0-1-7; 0-3-8"}, "0-3-8", ""},
		"received from a former primary": {"0-1-8", "0-2-8", "0-1-7,0-2-8",
			[]string{"list; 0-1-7; 0-1-8"}, "0-1-8", ""},
		"over two files": {"0-1-9", "0-2-8", "0-1-6,0-2-8",
			[]string{"list; 0-1-6; 0-1-7", "list 0-1-7; 0-1-8; 0-1-9"}, "0-1-7,0-1-8,0-1-9", ""},
		"the file begins with them": {"0-1-8", "0-2-8", "0-1-7,0-2-8",
			[]string{"list; 0-1-7", "list 0-1-7; 0-1-8"}, "0-1-8", ""},
		"older logs purged": {"0-1-8", "0-2-8", "0-1-7,0-2-8",
			[]string{"list 0-1-7; 0-1-8"}, "0-1-8", ""},
		"some purged": {"0-1-9", "0-2-8", "0-1-6,0-2-8", []string{"list 0-1-8; 0-1-9"},
			"0-1-9", "0-1-8 and before"},
		"unknown originating server": {"0-2-30", "0-3-31", "0-2-30,0-3-31",
			[]string{"list; 0-1-10; 0-2-30"}, "0-1-10", ""},
		"overtaken by the primary": {"0-1-9", "0-1-12", "0-1-12",
			[]string{"list; 0-1-7; 0-3-8; 0-1-9"}, "0-3-8", ""},
		"overtaken, and received": {"0-2-10", "0-2-12", "0-1-7,0-2-12",
			[]string{"list; 0-1-7; 0-1-8; 0-2-9; 0-2-10"}, "0-1-8", ""},
		"overtaken, in an older file": {"0-1-10", "0-1-12", "0-1-12",
			[]string{"list; 0-3-8; 0-1-9", "list 0-3-8,0-1-9; 0-1-10"}, "0-3-8", ""},
		"overtaken, twice": {"0-1-12", "0-1-12", "0-1-12",
			[]string{"list; 0-1-7; 0-3-8; 0-1-9", "list 0-3-8,0-1-9; 0-3-10; 0-1-12"}, "0-3-8,0-3-10", ""},
		"overtaken, and purged": {"0-1-10", "0-1-12", "0-1-12", []string{"list 0-3-8,0-1-9; 0-1-10"},
			"", "0-3-8 and before"},
		"a fresh server wrote by itself": {"0-1-1", "0-2-8", "0-2-8", []string{"list; 0-1-1"}, "0-1-1", ""},
		"an empty log after a copy":      {"0-1-7", "0-1-7", "0-1-7", []string{"list 0-1-7"}, "", ""},
		"its position is not in the logs": {"0-1-7", "0-2-8", "0-2-8", []string{"list"}, "",
			"0-1-7 and before"},
		"an empty server": {"", "0-2-8", "0-2-8", []string{"list"}, "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			found, err := writeBinlogs(t, tt.files...).Find(Server{Executed: position(t, gtid.MariaDB, tt.own)},
				Primary{Executed: position(t, gtid.MariaDB, tt.primary), State: parseTriples(t, tt.state)})
			if err != nil || found.Saveable() != tt.want || found.Unsaved != tt.unsaved ||
				found.Empty() != (tt.want+tt.unsaved == "") {
				t.Errorf("found %q, unsaved %q, %v", found.Saveable(), found.Unsaved, err)
			}
		})
	}
	if _, err := writeBinlogs(t, "list; 0-1-6; 1-1-7").Find(Server{Executed: position(t, gtid.MariaDB, "0-1-6,1-1-7")},
		Primary{Executed: position(t, gtid.MariaDB, "0-1-6")}); err == nil {
		t.Error("accepted a history with two domains")
	}
}

// TestFindUpTo verifies that events after the end position are ignored, and that Find fails if the
// end position's binlog has been purged.
func TestFindUpTo(t *testing.T) {
	l := writeBinlogs(t, "list; 0-1-6", "list 0-1-6; 0-1-7; 0-3-8; 0-1-9", "list 0-1-9,0-3-8; 0-1-10")
	primary := Primary{Executed: position(t, gtid.MariaDB, "0-1-6"), State: parseTriples(t, "0-1-6")}
	list, err := readTransactions(filepath.Join(l.Dir, "binlog.000002"), 0, math.MaxInt64)
	if err != nil || len(list) != 3 {
		t.Fatal(list, err)
	}
	for _, tt := range []struct {
		end  EndPosition
		want string
	}{
		{EndPosition{}, "0-1-7,0-3-8,0-1-9,0-1-10"},
		{EndPosition{"binlog.000003", 1 << 20}, "0-1-7,0-3-8,0-1-9,0-1-10"},
		{EndPosition{"binlog.000002", list[2].End}, "0-1-7,0-3-8,0-1-9"},
		{EndPosition{"binlog.000002", list[0].End}, "0-1-7"},
		{EndPosition{"binlog.000002", list[0].Start}, ""},
	} {
		l.End = tt.end
		found, err := l.Find(Server{Executed: position(t, gtid.MariaDB, "0-1-7")}, primary)
		if err != nil || found.Saveable() != tt.want || found.Unsaved != "" {
			t.Errorf("up to %v: %q, unsaved %q, %v", tt.end, found.Saveable(), found.Unsaved, err)
		}
	}
	l.End.File = "binlog.000009"
	if _, err := l.Find(Server{Executed: position(t, gtid.MariaDB, "0-1-7")}, primary); err == nil {
		t.Error("no error although the end position's binlog is missing")
	}
}

// TestFindStopped verifies that a stopped server is checked by its binlogs alone.
func TestFindStopped(t *testing.T) {
	primary := Primary{Executed: position(t, gtid.MariaDB, "0-1-12"), State: parseTriples(t, "0-1-12")}
	for _, tt := range []struct{ file, want, unsaved string }{
		{"list", "", ""},
		{"list; 0-1-7; 0-1-12", "", ""},
		{"list; 0-1-7; 0-3-8; 0-1-12", "0-3-8", ""},
		{"list 0-3-8,0-1-9; 0-1-12", "", "0-3-8 and before"},
	} {
		found, err := writeBinlogs(t, tt.file).FindStopped(t.Context(), primary)
		if err != nil || found.Saveable() != tt.want || found.Unsaved != tt.unsaved {
			t.Errorf("%s: %q, unsaved %q, %v", tt.file, found.Saveable(), found.Unsaved, err)
		}
	}
}

func TestFindMySQL(t *testing.T) {
	const a, b = "11111111-1111-1111-1111-111111111111:", "22222222-2222-2222-2222-222222222222:"
	for name, tt := range map[string]struct {
		own, purged, primary string
		before               []string // the set before each of the files
		want, unsaved        string
		files                int
	}{
		"nothing":          {a + "1-7", "", a + "1-9", []string{""}, "", "", 0},
		"in the last file": {a + "1-7," + b + "1", "", a + "1-9", []string{"", a + "1-5"}, b + "1", "", 1},
		"over two files": {a + "1-7," + b + "1-2", "", a + "1-9", []string{"", a + "1-5", a + "1-6," + b + "1"},
			b + "1-2", "", 2},
		"some purged": {a + "1-7," + b + "1-2", a + "1-5," + b + "1", a + "1-9", []string{a + "1-5," + b + "1"},
			b + "2", b + "1", 1},
		"all purged": {a + "1-7," + b + "1", a + "1-7," + b + "1", a + "1-9", []string{a + "1-7," + b + "1"},
			"", b + "1", 0},
	} {
		t.Run(name, func(t *testing.T) {
			l := Binlogs{Dir: t.TempDir()}
			var index strings.Builder
			for i, before := range tt.before {
				set, err := gtid.ParseSet(before)
				if err != nil {
					t.Fatal(err)
				}
				file := append([]byte("\xfebin"), event(15, 0, make([]byte, 5))...)
				file = append(file, event(35, 0, set.AppendBinary(nil))...)
				name := "binlog.00000" + string(rune('1'+i))
				index.WriteString("./" + name + "\n")
				if err := os.WriteFile(filepath.Join(l.Dir, name), file, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if err := os.WriteFile(filepath.Join(l.Dir, indexFile), []byte(index.String()), 0o600); err != nil {
				t.Fatal(err)
			}
			found, err := l.Find(Server{
				Executed: position(t, gtid.MySQL, tt.own), Purged: position(t, gtid.MySQL, tt.purged),
			}, Primary{Executed: position(t, gtid.MySQL, tt.primary)})
			if err != nil || found.Saveable() != tt.want || found.Unsaved != tt.unsaved ||
				len(found.files) != tt.files {
				t.Errorf("found %q in %v, unsaved %q, %v", found.Saveable(), found.files, found.Unsaved, err)
			}
		})
	}
}

// TestFindTruncated compares binlog copies with the binlogs left after crash recovery.
func TestFindTruncated(t *testing.T) {
	primary := Primary{Executed: position(t, gtid.MariaDB, "0-2-9"), State: parseTriples(t, "0-1-7,0-2-9")}
	for name, tt := range map[string]struct {
		kept []string // the copies
		left []int    // size change of each file in bytes; -1 deletes it
		want string
	}{
		"nothing":                  {[]string{"list; 0-1-6; 0-1-7"}, []int{0}, ""},
		"the last":                 {[]string{"list; 0-1-6; 0-1-7; 0-1-8"}, []int{-80}, "0-1-8"},
		"one that the primary has": {[]string{"list; 0-1-6; 0-1-7; 0-1-8"}, []int{-150}, "0-1-8"},
		"with the file after it": {[]string{"list; 0-1-7; 0-1-8", "list 0-1-8; 0-1-9"}, []int{-80, -1},
			"0-1-8,0-1-9"},
		"a file that was purged": {[]string{"list; 0-1-7; 0-1-8", "list; 0-1-9"}, []int{-1, 0}, "0-1-8"},
	} {
		t.Run(name, func(t *testing.T) {
			l, dir := Binlogs{Dir: t.TempDir()}, t.TempDir()
			for i, text := range tt.kept {
				name, file := "binlog.00000"+string(rune('1'+i)), logFile(t, text)
				if err := os.WriteFile(filepath.Join(dir, name), file, 0o600); err != nil {
					t.Fatal(err)
				}
				if tt.left[i] == -1 {
					continue
				}
				size := len(file) + tt.left[i]
				// Truncation happens at a transaction boundary.
				if list, err := readTransactions(filepath.Join(dir, name), 0, math.MaxInt64); err != nil {
					t.Fatal(err)
				} else if tt.left[i] < 0 {
					for _, tr := range list {
						if tr.Start >= int64(size) {
							size = int(tr.Start)
							break
						}
					}
				}
				if err := os.WriteFile(filepath.Join(l.Dir, name), file[:size], 0o600); err != nil {
					t.Fatal(err)
				}
			}
			found, err := l.findTruncated(dir, primary)
			if err != nil || found.Saveable() != tt.want {
				t.Errorf("truncated: %q, %v", found.Saveable(), err)
			}
		})
	}
}

func TestDecodeStats(t *testing.T) {
	text := "SET @@SESSION.GTID_NEXT= '11111111-1111-1111-1111-111111111111:5'/*!*/;\n" +
		"#261121 10:00:00 server id 1  end_log_pos 400 CRC32 0x1 \tGTID 0-1-2 trans\n" +
		"### INSERT INTO `d`.`t`\n### SET\n###   @1=1\n### INSERT INTO `d`.`t`\n### UPDATE `d`.`u`\n### DELETE " +
		"FROM `d`.`t`\n" +
		"'" + strings.Repeat("x", 100000) + "### INSERT INTO `d`.`t`\n" + // in the middle of a line
		"SET @@SESSION.GTID_NEXT= 'AUTOMATIC' /* added by mysqlbinlog */ /*!*/;\nDELIMITER ;"
	var out bytes.Buffer
	c := newDecodeStats()
	if err := c.copy(&out, strings.NewReader(text)); err != nil || out.String() != text || c.bytes != int64(len(text)) {
		t.Fatalf("%d of %d bytes, %v", out.Len(), len(text), err)
	}
	tables := c.list()
	if len(c.seen) != 2 || !c.seen["0-1-2"] || len(tables) != 2 || tables[0].GetName() != "d.t" ||
		tables[0].GetInserted() != 2 || tables[0].GetDeleted() != 1 || tables[1].GetUpdated() != 1 {
		t.Errorf("seen %v, tables %v", c.seen, tables)
	}
}

func TestNames(t *testing.T) {
	s := Open(t.TempDir())
	for _, name := range []string{"", "../agent", "20261121T150405.000000-term3/../x", "x"} {
		if _, err := s.Read(name, 0); err == nil {
			t.Errorf("%q was read", name)
		}
	}
	if names, err := s.Names(); err != nil || len(names) != 0 {
		t.Errorf("a tablet without a directory has %v, %v", names, err)
	}
}
