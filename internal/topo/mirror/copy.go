package mirror

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// FileName is the name of the copy in the tablet's directory. It contains password hashes.
	FileName = "topology.json.gz"
	// UploadsPrefix is followed by a tablet alias in the key of an uploaded Copy.
	UploadsPrefix = topo.MetaPrefix + "copies/"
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
	if topo.Classify(prefix) == topo.ClassOpenWorkflow {
		return slices.ContainsFunc(slices.Collect(maps.Values(c.Ranges[topo.MovementsRange].Records)),
			func(value []byte) bool {
				mv := new(reshardv1.Movement)
				return proto.Unmarshal(value, mv) == nil && prefix == topo.OpenWorkflowKey(mv.GetWorkflow())
			})
	}
	return prefix == topo.MovementsRange || slices.Contains(globalRanges(), prefix)
}

// globalRanges lists the ranges that every agent mirrors as they are.
func globalRanges() []string {
	return []string{
		topo.NamesRange, topo.RoutingRulesRange, topo.UsersRange, topo.PolicyRange, topo.QueryRulesRange,
		topo.ClusterVersionKey,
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

// Decode parses a result of Copy.Encode.
func Decode(data []byte) (Copy, error) {
	var c Copy
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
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
