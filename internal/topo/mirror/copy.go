package mirror

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// FileName is the name of the copy in the tablet's directory. It contains password hashes.
	FileName = "topology.json.gz"
	// UploadsPrefix is followed by a tablet alias in the key of an uploaded Copy. A large one
	// continues in ALIAS/1, ALIAS/2 and so on.
	UploadsPrefix = topo.MetaPrefix + "copies/"
	// maxPartBytes limits one part of an upload, which is written in its own transaction.
	maxPartBytes = topo.MaxTxnBytes - 1<<10
	// maxCopyBytes limits the size of a Copy after decompression.
	maxCopyBytes = 64 << 20
)

// Copy is what one tablet knows of the topology. It is encoded as JSON and compressed with gzip.
type Copy struct {
	Seen lineage.Checkpoint `json:"seen"`
	// Ranges is keyed by prefix; see Covers.
	Ranges map[string]topo.Range `json:"ranges"`
}

// Covers reports whether key belongs to a range. A prefix without a final slash is a single key.
func Covers(prefix, key string) bool {
	return key == prefix || strings.HasSuffix(prefix, "/") && strings.HasPrefix(key, prefix)
}

// Mirrors reports whether an agent would keep a range. A rebuild ignores any other in an upload.
func (c Copy) Mirrors(prefix string) bool {
	if rest, ok := strings.CutPrefix(prefix, topo.KeyspacesRange); ok {
		name, _, _ := strings.Cut(rest, "/")
		return prefix == topo.KeyspaceRange(name)
	}
	if id, ok := strings.CutPrefix(prefix, topo.OpenWorkflowKey("")); ok {
		_, moves := c.Ranges[topo.MovementsRange].Records[topo.MovementsRange+id]
		return moves
	}
	return prefix == topo.MovementsRange || slices.Contains(globalRanges(), prefix)
}

// globalRanges lists the ranges that belong to no keyspace and are mirrored as they are.
func globalRanges() []string {
	return []string{
		topo.NamesRange, topo.RoutingRulesRange, topo.UsersRange, topo.PolicyRange, topo.QueryRulesRange,
		topo.ClusterVersionKey, topo.CodeRange,
		// An agent drops the helper tables of a schema change that has no record. After some shards
		// have swapped the tables of a SHARD BY, those hold the only copy of many rows.
		topo.SchemaChangesRange,
	}
}

// Encode returns the encoded form of c.
func (c Copy) Encode() ([]byte, error) {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	if err := errors.Join(json.NewEncoder(w).Encode(c), w.Close()); err != nil {
		return nil, fmt.Errorf("encode a copy of the topology: %w", err)
	}
	return out.Bytes(), nil
}

// UploadOps returns the writes that upload c, in the order in which to commit them.
func (c Copy) UploadOps(alias string) ([]topo.Op, error) {
	value, err := c.Encode()
	var ops []topo.Op
	for part := range slices.Chunk(value, maxPartBytes) {
		ops = append(ops, topo.Op{Key: partKey(alias, len(ops)), Value: part})
	}
	// The first part marks the upload as complete.
	slices.Reverse(ops)
	return ops, err
}

func partKey(alias string, part int) string {
	if part == 0 {
		return UploadsPrefix + alias
	}
	return UploadsPrefix + alias + "/" + strconv.Itoa(part)
}

// DecodeUpload parses the upload of a tablet. stored holds the keys of the store.
func DecodeUpload(stored map[string]topo.KV, alias string) (Copy, error) {
	var data []byte
	for part := 0; ; part++ {
		kv, ok := stored[partKey(alias, part)]
		if !ok {
			return Decode(data)
		}
		data = append(data, kv.Value...)
	}
}

// Decode parses a result of Copy.Encode.
func Decode(data []byte) (Copy, error) {
	var c Copy
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		r.Multistream(false) // parts of an earlier, longer upload may follow
		data, err = io.ReadAll(io.LimitReader(r, maxCopyBytes))
	}
	if err == nil {
		err = json.Unmarshal(data, &c)
	}
	if err != nil {
		return Copy{}, fmt.Errorf("decode a copy of the topology: %w", err)
	}
	return c, nil
}

// Load reads the copy in a tablet's directory. It returns an empty Copy if there is none.
func Load(dir string) (Copy, error) {
	data, err := os.ReadFile(filepath.Join(dir, FileName))
	if errors.Is(err, fs.ErrNotExist) {
		return Copy{}, nil
	}
	if err != nil {
		return Copy{}, fmt.Errorf("read the tablet's copy of the topology: %w", err)
	}
	return Decode(data)
}
