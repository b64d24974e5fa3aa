// Package backupkey reads the key files of backup storage, and chooses the key of each object.
//
// Each object is encrypted with the key of its scope, so that the host of one shard can neither
// read nor forge the rows of another. The keys of all other scopes derive from that of the cluster,
// which is thus enough for any restore.
package backupkey

import (
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"filippo.io/age"
)

// The scope of a shard is its KEYSPACE/SHARD. These are the other two.
const (
	clusterScope = ""
	// catalogScope has the objects that describe backups. They hold no rows, and every agent needs
	// them to find its own.
	catalogScope = "catalog"
)

// scopeComment starts the line of a key file that names the scope of the identities after it.
const scopeComment = "# scope: "

// ErrMissing means that a process has tried to use an object of another shard.
var ErrMissing = errors.New("this process lacks the key")

// scopeOf returns the scope of an object. It follows the layout of package backup.
func scopeOf(key string) string {
	// The first element is the cluster's ID. The directory of a shard is named SHARD@ID.
	_, rest, isInCluster := strings.Cut(key, "/")
	if !isInCluster { // the marker of the repository
		return catalogScope
	}
	path := strings.Split(rest, "/")
	shardAt := func(i int) string {
		shard, _, _ := strings.Cut(path[i], "@")
		return path[1] + "/" + shard
	}
	switch kind := path[0]; {
	case (kind == "logs" || kind == "packs") && len(path) > 3: // KIND/KEYSPACE/SHARD@ID/...
		return shardAt(2)
	case kind == "backups" && len(path) > 4: // backups/KEYSPACE/BACKUP/SHARD@ID/...
		return shardAt(3)
	case kind == "backups", kind == "horizons", kind == "idle", strings.HasPrefix(rest, "summaries/backups/"):
		return catalogScope
	}
	return clusterScope
}

// ForShards returns the contents of a key file for the agents of some shards, each given as
// KEYSPACE/SHARD. text is the contents of the cluster's key file, or an earlier result that has
// those shards.
func ForShards(text []byte, shards ...string) ([]byte, error) {
	ring, err := Parse(text)
	if err != nil {
		return nil, err
	}
	return ring.ForShards(shards...)
}

// Ring has the keys of a key file. It is safe for concurrent use.
type Ring struct {
	// listed has the file's identities in their text form, by scope.
	listed map[string][]string
	// parsed maps a scope to its *Keys.
	parsed sync.Map
}

// Keys has the keys of one scope. The first identity encrypts, and all of them decrypt.
type Keys struct {
	Identities []age.Identity
	Recipient  age.Recipient
}

// Parse reads an age identity file.
func Parse(text []byte) (*Ring, error) {
	ring, scope := &Ring{listed: map[string][]string{}}, clusterScope
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if name, isScope := strings.CutPrefix(line, scopeComment); isScope {
			scope = name
		} else if line != "" && !strings.HasPrefix(line, "#") {
			ring.listed[scope] = append(ring.listed[scope], line)
		}
	}
	if len(ring.listed) == 0 {
		return nil, errors.New("it has no age identity")
	}
	for scope := range ring.listed {
		if _, err := ring.of(scope); err != nil {
			return nil, err
		}
	}
	return ring, nil
}

// identities returns the identities of a scope in their text form. The error wraps ErrMissing.
func (r *Ring) identities(scope string) ([]string, error) {
	if listed := r.listed[scope]; len(listed) > 0 {
		return listed, nil
	}
	var derived []string
	for _, ofCluster := range r.listed[clusterScope] {
		derived = append(derived, deriveIdentity(ofCluster, scope))
	}
	if len(derived) == 0 {
		return nil, fmt.Errorf("%w of the scope %q; an agent's key file is for one shard, and all other processes "+
			"need the cluster's", ErrMissing, scope)
	}
	return derived, nil
}

// OfObject returns the keys for the object with a path. The error wraps ErrMissing.
func (r *Ring) OfObject(path string) (*Keys, error) { return r.of(scopeOf(path)) }

func (r *Ring) of(scope string) (*Keys, error) {
	if known, isKnown := r.parsed.Load(scope); isKnown {
		return known.(*Keys), nil
	}
	texts, err := r.identities(scope)
	if err != nil {
		return nil, err
	}
	keys := new(Keys)
	if keys.Identities, err = age.ParseIdentities(strings.NewReader(strings.Join(texts, "\n"))); err != nil {
		return nil, err
	}
	switch first := keys.Identities[0].(type) {
	case *age.X25519Identity:
		keys.Recipient = first.Recipient()
	case *age.HybridIdentity:
		keys.Recipient = first.Recipient()
	default:
		return nil, errors.New("it has an unsupported type of age identity")
	}
	r.parsed.Store(scope, keys)
	return keys, nil
}

// ForShards is the function of that name for the file of r.
func (r *Ring) ForShards(shards ...string) ([]byte, error) {
	text := []byte("# Pelorus backup keys for the agents of a shard. They derive from the cluster's key.\n")
	for _, scope := range slices.Concat([]string{catalogScope}, shards) {
		identities, err := r.identities(scope)
		if err != nil {
			return nil, err
		}
		text = fmt.Appendf(text, "%s%s\n%s\n", scopeComment, scope, strings.Join(identities, "\n"))
	}
	return text, nil
}

// deriveIdentity returns an age identity of the same type as that of the cluster. Both types are 32
// secret bytes in Bech32, whose prefix ends at the last "1" and names the type.
func deriveIdentity(ofCluster, scope string) string {
	m := hmac.New(sha256.New, []byte(ofCluster))
	m.Write([]byte("backup scope\x00" + scope))
	prefix := ofCluster[:max(strings.LastIndexByte(ofCluster, '1'), 0)]
	return strings.ToUpper(encodeBech32(strings.ToLower(prefix), m.Sum(nil)))
}
