package certs

import (
	"crypto/x509"
	"net/url"
	"slices"
	"strings"
)

// A tablet's certificate lists its shards as subject alternative names of the form
// pelorus://shard/KEYSPACE/SHARD. The name pelorus://shard/ stands for an empty list.
const shardScheme, shardAuthority = "pelorus", "shard"

// Shards is the set of shards for which the holder of a tablet's certificate may act. The zero
// value has all shards, and suits a machine that has the whole cluster.
type Shards struct {
	isLimited bool
	paths     []string // sorted
}

// OnlyShards returns the set of the given shards, each as KEYSPACE/SHARD. It may be empty.
func OnlyShards(paths ...string) Shards {
	return Shards{isLimited: true, paths: slices.Compact(slices.Sorted(slices.Values(paths)))}
}

// ShardsOf returns the shards in a certificate, which it does not verify.
func ShardsOf(cert *x509.Certificate) Shards {
	var paths []string
	isLimited := false
	for _, uri := range cert.URIs {
		if uri.Scheme != shardScheme {
			continue
		}
		isLimited = true
		if path := strings.TrimPrefix(uri.Path, "/"); uri.Host == shardAuthority && path != "" {
			paths = append(paths, path)
		}
	}
	if !isLimited {
		return Shards{}
	}
	return OnlyShards(paths...)
}

// IsLimited reports whether s is a result of OnlyShards.
func (s Shards) IsLimited() bool { return s.isLimited }

// Has reports whether s has a shard.
func (s Shards) Has(keyspace, shard string) bool {
	return !s.isLimited || slices.Contains(s.paths, keyspace+"/"+shard)
}

// HasAnyOf reports whether s has a shard of a keyspace.
func (s Shards) HasAnyOf(keyspace string) bool {
	isInKeyspace := func(path string) bool { return strings.HasPrefix(path, keyspace+"/") }
	return !s.isLimited || slices.ContainsFunc(s.paths, isInKeyspace)
}

// Equal reports whether two sets have the same shards.
func (s Shards) Equal(other Shards) bool {
	return s.isLimited == other.isLimited && slices.Equal(s.paths, other.paths)
}

func (s Shards) uris() (list []*url.URL) {
	paths := s.paths
	if s.isLimited && len(paths) == 0 {
		paths = []string{""}
	}
	for _, path := range paths {
		list = append(list, &url.URL{Scheme: shardScheme, Host: shardAuthority, Path: "/" + path})
	}
	return list
}
