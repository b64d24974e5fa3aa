package backup

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// segment is an archived segment that a test reads or forges.
type segment struct {
	*backupv1.Segment
	log backup.Log
	ref backup.SegmentRef
	dir string
}

// segments returns the newest chain of each shard in an unencrypted directory.
func segments(t *testing.T, dir, keyspace string) (out []segment) {
	t.Helper()
	repo, err := storage.Open(storage.Config{URL: "file://" + dir})
	must(t, err)
	a, err := backup.OpenArchive(t.Context(), repo, "", nil)
	must(t, err)
	shards, err := a.Shards(t.Context(), keyspace)
	must(t, err)
	for _, shard := range shards {
		log := a.Log(shard)
		chains, err := log.Chains(t.Context())
		must(t, err)
		must(t, log.Each(t.Context(), chains[len(chains)-1], func(ref backup.SegmentRef, s *backupv1.Segment) error {
			out = append(out, segment{s, log, ref, dir})
			return nil
		}))
	}
	return out
}

// lastLogged returns the GTID of the bank's newest statement with a text. Unlike `backup find`, it
// includes Pelorus' own statements.
func lastLogged(t *testing.T, dir, text string) string {
	var last *backupv1.Transaction
	for _, s := range segments(t, dir, "bank") {
		for _, m := range s.GetMarks() {
			txn := s.GetTransactions()[m.GetIndex()]
			if strings.Contains(m.GetText(), text) && txn.GetTime() > last.GetTime() {
				last = txn
			}
		}
	}
	if last == nil {
		t.Fatalf("the archive has no statement with %q", text)
	}
	return last.GetGtid()
}

// path returns the segment's file.
func (s segment) path(t *testing.T) string {
	t.Helper()
	for _, path := range files(t, s.dir, "/logs/"+backup.Path(s.log.Shard)+"@") {
		if strings.HasSuffix(path, s.ref.Name()) {
			return path
		}
	}
	t.Fatalf("segment %s has no file", s.ref.Name())
	return ""
}

func (s segment) events(t *testing.T) []byte {
	var b bytes.Buffer
	must(t, s.log.CopyEvents(t.Context(), &b, s.ref, s.Segment))
	return b.Bytes()
}

// rewrite stores the segment's current contents with a valid checksum.
func (s segment) rewrite(t *testing.T) {
	must(t, os.Remove(s.path(t)))
	must(t, s.log.Append(t.Context(), s.ref, s.Segment))
}

// commit is a participant's commit of a cross-shard transaction.
type commit struct {
	segment
	index int
	// participant is its GTID.
	participant string
}

// lastCommit returns the bank's only participant commit.
func lastCommit(t *testing.T, dir string) commit {
	t.Helper()
	for _, s := range segments(t, dir, "bank") {
		for _, m := range s.GetMarks() {
			if m.GetKind() == backupv1.MarkKind_MARK_KIND_COMMIT {
				return commit{s, int(m.GetIndex()), s.GetTransactions()[m.GetIndex()].GetGtid()}
			}
		}
	}
	t.Fatal("the archive has no commit of a participant")
	return commit{}
}

// truncate ends the shard's log just before the commit.
func (c commit) truncate(t *testing.T) {
	t.Helper()
	for _, s := range segments(t, c.dir, "bank") {
		if backup.SameShard(s.log.Shard, c.log.Shard) && s.ref.Seq >= c.ref.Seq {
			must(t, os.Remove(s.path(t)))
		}
	}
	if c.index == 0 {
		return
	}
	to, err := backup.PositionAt(c.Segment, c.index)
	must(t, err)
	c.To, c.Transactions = new(to.String()), c.Transactions[:c.index]
	for len(c.Marks) > 0 && int(c.Marks[len(c.Marks)-1].GetIndex()) >= c.index {
		c.Marks = c.Marks[:len(c.Marks)-1]
	}
	c.ref.Time = c.Transactions[c.index-1].GetNotBefore()
	must(t, c.log.Append(t.Context(), c.ref, c.Segment))
}
