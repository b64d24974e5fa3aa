package errant

import (
	"fmt"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// TrimmedReason is the Cause.Reason of transactions that a rewind removes from a MySQL binlog.
const TrimmedReason = "trimmed from the binlog before crash recovery; the primary never received them"

// Last returns the path and the head of the newest binlog.
func (l Binlogs) Last() (string, binlog.Head, error) {
	files, err := l.files()
	if err != nil {
		return "", binlog.Head{}, err
	}
	head, err := readHead(files[len(files)-1])
	return files[len(files)-1], head, err
}

// InRange describes the MySQL transactions that occupy the bytes [start, end) of a binlog. headSize
// is the end offset of the file's format description event.
func InRange(gtids gtid.Set, file string, headSize, start, end int64) Found {
	return Found{
		set:      gtids,
		segments: []segment{{file: file, head: headSize, list: []binlog.Transaction{{Start: start, End: end}}}},
	}
}

// ResolveTrimmed removes from found.Unsaved the MySQL transactions that a rewind saved and trimmed
// but could not roll back. It also returns a file that has some of them, or nil if there are none.
func (s *Store) ResolveTrimmed(found Found) (Found, *tabletv1.ErrantFile, error) {
	if found.purged.Empty() {
		return found, nil, nil
	}
	files, err := s.Files()
	if err != nil {
		return found, nil, err
	}
	var file *tabletv1.ErrantFile
	for _, f := range files {
		if f.GetReason() != TrimmedReason {
			continue
		}
		saved, err := gtid.ParseSet(f.GetGtids())
		if err != nil {
			return found, nil, fmt.Errorf("parse the GTIDs of errant transaction file %s: %w", f.GetName(), err)
		}
		if common := found.purged.Intersect(saved); !common.Empty() {
			found.trimmed, file = found.trimmed.Union(common), f
		}
	}
	found.Unsaved = found.purged.Subtract(found.trimmed).String()
	return found, file, nil
}
