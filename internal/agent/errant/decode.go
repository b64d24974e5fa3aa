package errant

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// maxArgument limits the length of a GTID set on a command line. The kernel's limit for one
	// argument is 128 KiB.
	maxArgument = 100 << 10
	// maxPrefix is how many bytes of each output line are parsed.
	maxPrefix = 512
	// maxStderrBytes is how much of the tool's error output is kept.
	maxStderrBytes = 2 << 10
)

// write decodes the transactions into a new file and syncs it to disk.
func (l Binlogs) write(ctx context.Context, found Found, path string) (*decodeStats, error) {
	args := []string{"--no-defaults", "--verbose"}
	// Known byte ranges are copied out and decoded alone. Otherwise mysqlbinlog filters by GTID.
	if len(found.segments) > 0 {
		for i, p := range found.segments {
			raw := fmt.Sprintf("%s.raw%d", path, i)
			defer os.Remove(raw)
			if err := p.extract(raw); err != nil {
				return nil, err
			}
			args = append(args, raw)
		}
	} else {
		set, err := gtidSetArg(found.set)
		if err != nil {
			return nil, err
		}
		args = append(append(args, "--include-gtids="+set), found.files...)
	}
	out, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	c, err := l.decode(ctx, args, out)
	if err == nil {
		// A zero exit status does not show that the tool found every transaction.
		err = found.checkComplete(c)
	}
	if err == nil {
		err = out.Sync()
	}
	return c, errors.Join(err, out.Close())
}

// gtidsNotIn returns the GTIDs in the given MySQL binlogs that are not in set.
func (l Binlogs) gtidsNotIn(ctx context.Context, set gtid.Set, files []string) (gtid.Set, error) {
	text, err := gtidSetArg(set)
	if err != nil {
		return gtid.Set{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, decodeTimeout)
	defer cancel()
	c, err := l.decode(ctx, append([]string{"--no-defaults", "--exclude-gtids=" + text}, files...), io.Discard)
	if err != nil {
		return gtid.Set{}, err
	}
	return c.set()
}

// gtidSetArg formats a GTID set as an argument for mysqlbinlog.
func gtidSetArg(set gtid.Set) (string, error) {
	text := set.String()
	if len(text) > maxArgument {
		return "",
			fmt.Errorf(
				"the GTID set is %d bytes long, over the limit of %d; save the transactions manually with mysqlbinlog",
				len(text), maxArgument)
	}
	return text, nil
}

// decode runs the binlog tool and streams its output to out.
func (l Binlogs) decode(ctx context.Context, args []string, out io.Writer) (*decodeStats, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := exec.CommandContext(ctx, l.Tool, args...)
	stderr := &prose.Tail{Limit: maxStderrBytes}
	cmd.Stderr = stderr
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("run %s: %w", l.Tool, err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("run %s: %w", l.Tool, err)
	}
	c := newDecodeStats()
	err = c.copy(out, pipe)
	if err != nil {
		// The tool would block on its full pipe, and Wait with it.
		cancel()
	}
	if waitErr := cmd.Wait(); err == nil && waitErr != nil {
		err = fmt.Errorf("%s: %w: %s", l.Tool, waitErr, stderr)
	}
	return c, err
}

// checkComplete verifies that every expected transaction appeared in the output.
func (f Found) checkComplete(c *decodeStats) error {
	if f.set.Empty() {
		for _, name := range f.mariaDBGTIDs() {
			if !c.seen[name] {
				return fmt.Errorf("the transaction %s was not decoded", name)
			}
		}
		return nil
	}
	seen, err := c.set()
	if err != nil {
		return err
	}
	if missing := f.set.Subtract(seen); !missing.Empty() {
		return fmt.Errorf("the transactions %s were not decoded", missing)
	}
	return nil
}

// extract writes a binlog file that contains only the header and the selected transactions.
func (p segment) extract(path string) (err error) {
	in, err := os.Open(p.file)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	if _, err := io.Copy(out, io.NewSectionReader(in, 0, p.head)); err != nil {
		return err
	}
	for _, t := range p.list {
		if _, err := io.Copy(out, io.NewSectionReader(in, t.Start, t.End-t.Start)); err != nil {
			return err
		}
	}
	return nil
}

// decodeStats holds the size, GTIDs and row counts parsed from the tool's output.
type decodeStats struct {
	bytes  int64
	seen   map[string]bool
	tables map[string]*tabletv1.ErrantTable
}

func newDecodeStats() *decodeStats {
	return &decodeStats{seen: map[string]bool{}, tables: map[string]*tabletv1.ErrantTable{}}
}

// set returns the MySQL GTIDs seen in the output.
func (c *decodeStats) set() (seen gtid.Set, err error) {
	for name := range c.seen {
		one, err := gtid.ParseSet(name)
		if err != nil {
			return seen, fmt.Errorf("parse a decoded GTID: %w", err)
		}
		seen = seen.Union(one)
	}
	return seen, nil
}

func (c *decodeStats) copy(to io.Writer, from io.Reader) error {
	in, out := bufio.NewReaderSize(from, 64<<10), bufio.NewWriter(to)
	atLineStart := true // long lines arrive in several pieces
	for {
		piece, err := in.ReadSlice('\n')
		if atLineStart {
			c.parseLine(piece[:min(len(piece), maxPrefix)])
		}
		atLineStart = err == nil
		c.bytes += int64(len(piece))
		if c.bytes > maxFileBytes {
			return fmt.Errorf("the decoded transactions exceed %d bytes; inspect them manually", int64(maxFileBytes))
		}
		if _, err := out.Write(piece); err != nil {
			return err
		}
		switch {
		case errors.Is(err, io.EOF):
			return out.Flush()
		case err != nil && !errors.Is(err, bufio.ErrBufferFull):
			return err
		}
	}
}

// parseLine records the GTID or row change on one output line. mysqlbinlog prints GTIDs as SET
// GTID_NEXT statements, and mariadb-binlog prints them in comments.
func (c *decodeStats) parseLine(b []byte) {
	if rest, ok := bytes.CutPrefix(b, []byte("SET @@SESSION.GTID_NEXT= '")); ok {
		if name, _, ok := bytes.Cut(rest, []byte("'")); ok && string(name) != "AUTOMATIC" {
			c.seen[string(name)] = true
		}
		return
	}
	if bytes.HasPrefix(b, []byte("#")) && !bytes.HasPrefix(b, []byte("###")) {
		if _, rest, ok := bytes.Cut(b, []byte("\tGTID ")); ok {
			if name := bytes.Fields(rest); len(name) > 0 {
				c.seen[string(name[0])] = true
			}
		}
		return
	}
	for prefix, add := range map[string]func(*tabletv1.ErrantTable){
		"### INSERT INTO ": func(t *tabletv1.ErrantTable) { t.Inserted = new(t.GetInserted() + 1) },
		"### UPDATE ":      func(t *tabletv1.ErrantTable) { t.Updated = new(t.GetUpdated() + 1) },
		"### DELETE FROM ": func(t *tabletv1.ErrantTable) { t.Deleted = new(t.GetDeleted() + 1) },
	} {
		if rest, ok := bytes.CutPrefix(b, []byte(prefix)); ok {
			add(c.table(string(bytes.ReplaceAll(bytes.TrimSpace(rest), []byte("`"), nil))))
		}
	}
}

// maxTables bounds the tables that are counted one by one.
const maxTables = 1000

func (c *decodeStats) table(name string) *tabletv1.ErrantTable {
	if len(c.tables) >= maxTables && c.tables[name] == nil {
		name = "others"
	}
	t := c.tables[name]
	if t == nil {
		t = &tabletv1.ErrantTable{Name: &name}
		c.tables[name] = t
	}
	return t
}

func (c *decodeStats) list() []*tabletv1.ErrantTable {
	var out []*tabletv1.ErrantTable
	for _, name := range slices.Sorted(maps.Keys(c.tables)) {
		out = append(out, c.tables[name])
	}
	return out
}
