// Package secrets creates a cluster's keys and passwords, and gives each pod those of its role.
//
// The Secrets NAME-keys and NAME-admin are the originals. They outlast the resource, and no pod
// mounts them. The pods' Secrets follow them, and their certificates are renewed.
package secrets

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"filippo.io/age"
	"go.yaml.in/yaml/v4"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/storage/backupkey"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

const caKeyFile = "ca-key.pem"

// Keys holds the original Secrets of a cluster.
type Keys struct {
	// Admin has the keys username, password, token and ca.pem.
	Admin *corev1.Secret

	cluster manifest.Cluster
	files   map[string][]byte
}

// Ensure reads the original Secrets, and generates what the user has not put there. It refuses to
// generate keys for a cluster that has volumes. live must not read from a cache.
func Ensure(ctx context.Context, live client.Client, cluster manifest.Cluster) (*Keys, error) {
	keys := &corev1.Secret{ObjectMeta: cluster.Kept("keys")}
	_, err := controllerutil.CreateOrUpdate(ctx, live, keys, func() error {
		needed := []string{manifest.CAFile, caKeyFile, manifest.CredentialsFile, manifest.BackupKeyFile}
		missing := slices.DeleteFunc(needed, func(name string) bool { return len(keys.Data[name]) > 0 })
		if len(missing) == 0 {
			return nil
		}
		var claims corev1.PersistentVolumeClaimList
		ours := client.MatchingLabels{manifest.ClusterLabel: cluster.Name}
		if err := live.List(ctx, &claims, client.InNamespace(cluster.Namespace), ours); err != nil {
			return err
		}
		if len(claims.Items) > 0 {
			return fmt.Errorf("it lacks %v, and new keys would not fit the data in %s; restore the Secret",
				missing, claims.Items[0].Name)
		}
		generated, err := generate()
		if err != nil {
			return err
		}
		maps.Copy(generated, keys.Data)
		keys.Data = generated
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("prepare Secret %s: %w", keys.Name, err)
	}

	admin := &corev1.Secret{ObjectMeta: cluster.Kept("admin")}
	_, err = controllerutil.CreateOrUpdate(ctx, live, admin, func() error {
		data := map[string][]byte{
			corev1.BasicAuthUsernameKey: []byte("admin"),
			corev1.BasicAuthPasswordKey: []byte(rand.Text()),
			manifest.TokenFile:          []byte(rand.Text()),
		}
		for name, value := range admin.Data {
			if len(value) > 0 { // an empty password would admit everyone
				data[name] = value
			}
		}
		data[manifest.CAFile] = keys.Data[manifest.CAFile]
		admin.Data = data
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("prepare Secret %s: %w", admin.Name, err)
	}
	return &Keys{Admin: admin, cluster: cluster, files: keys.Data}, nil
}

func generate() (map[string][]byte, error) {
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{manifest.BackupKeyFile: fmt.Appendln(nil, identity)}
	return inDirectory(files, func(dir string) error {
		if err := certs.Authority(dir).Init(); err != nil {
			return err
		}
		return credentials.Generate().Save(filepath.Join(dir, manifest.CredentialsFile))
	})
}

// EnsureRole creates or updates the Secret that the pods of a role other than tablet share.
func (k *Keys) EnsureRole(ctx context.Context, kube client.Client, role certs.Role) error {
	return k.ensure(ctx, kube, nil, certs.Request{
		Identity: certs.Identity{Role: role, Name: string(role)}, Hosts: k.cluster.Hosts(role),
	})
}

// EnsureTablet creates or updates the Secret of a tablet. Tablets do not share a wildcard
// certificate: a cached DNS answer can lead to another tablet that has since got the address, and
// only the name in its certificate keeps a gateway from writing there.
func (k *Keys) EnsureTablet(ctx context.Context, kube client.Client, tablet *specv1.Instance) error {
	alias := tablet.GetName()
	return k.ensure(ctx, kube, tablet, certs.Request{
		Shards:   certs.OnlyShards(tablet.GetKeyspace() + "/" + tablet.GetShard()),
		Identity: certs.Identity{Role: certs.Tablet, Name: alias},
		Hosts:    []string{k.cluster.PodHost(certs.Tablet, k.cluster.TabletPod(alias))},
	})
}

// ensure writes the Secret of a holder. tablet is nil for the other roles.
func (k *Keys) ensure(ctx context.Context, kube client.Client, tablet *specv1.Instance, holder certs.Request) error {
	secret := &corev1.Secret{ObjectMeta: k.cluster.Owned(holder.Name, k.cluster.Selector(holder.Role))}
	_, err := controllerutil.CreateOrUpdate(ctx, kube, secret, func() (err error) {
		if secret.Labels[manifest.ClusterLabel] != k.cluster.Name {
			return fmt.Errorf("it does not belong to cluster %s; rename one of them", k.cluster.Name)
		}
		secret.Data, err = k.filesFor(holder, tablet, secret.Data, time.Now())
		return err
	})
	if err != nil {
		return fmt.Errorf("prepare Secret %s: %w", secret.Name, err)
	}
	return nil
}

// filesFor returns the content of a pod's Secret, given its previous content.
func (k *Keys) filesFor(
	holder certs.Request, tablet *specv1.Instance, previous map[string][]byte, now time.Time,
) (map[string][]byte, error) {
	logins, err := credentials.Parse(k.files[manifest.CredentialsFile])
	if err != nil {
		return nil, err
	}
	certFile, keyFile := certs.Dir("").Cert(holder.Role), certs.Dir("").Key(holder.Role)
	pair := previous
	if len(previous[keyFile]) == 0 || k.needsRenewal(previous[certFile], holder, now) {
		pair, err = inDirectory(k.files, func(dir string) error {
			return certs.Authority(dir).Issue(certs.Dir(dir), holder)
		})
		if err != nil {
			return nil, err
		}
	}
	files := map[string][]byte{
		manifest.CAFile: k.files[manifest.CAFile], certFile: pair[certFile], keyFile: pair[keyFile],
	}
	switch holder.Role {
	case certs.Gateway:
		files[manifest.CredentialsFile], err = yaml.Marshal(credentials.Credentials{App: logins.App})
	case certs.Control:
		files[manifest.TokenFile] = bytes.TrimSpace(k.Admin.Data[manifest.TokenFile])
		files[manifest.CredentialsFile] = k.files[manifest.CredentialsFile]
		files[manifest.BackupKeyFile] = k.files[manifest.BackupKeyFile]
	case certs.Tablet:
		if logins, err = logins.ForShard(tablet.GetKeyspace(), tablet.GetShard()); err != nil {
			return nil, err
		}
		if files[manifest.CredentialsFile], err = yaml.Marshal(logins); err != nil {
			return nil, err
		}
		files[manifest.BackupKeyFile], err = backupkey.ForShards(k.files[manifest.BackupKeyFile], logins.Shard)
	}
	return files, err
}

// needsRenewal is true in the last third of a certificate's life, so that the operator can be down
// for months. It is also true once another CA signs.
func (k *Keys) needsRenewal(certificate []byte, holder certs.Request, now time.Time) bool {
	chain, err := certs.Parse(certificate)
	if err != nil {
		return true
	}
	signer, err := certs.Parse(k.files[caKeyFile])
	if err != nil {
		return true // Issue reports it
	}
	leaf := chain[0]
	isOld := leaf.NotAfter.Sub(now) < leaf.NotAfter.Sub(leaf.NotBefore)/3
	hasSameNames := slices.Equal(certs.Hosts(leaf), holder.Hosts) && certs.ShardsOf(leaf).Equal(holder.Shards)
	return isOld || leaf.CheckSignatureFrom(signer[0]) != nil || !hasSameNames
}

// inDirectory runs work on a temporary copy of some files, because package certs works on
// directories. It returns the files that are there afterward. The chart keeps /tmp in memory.
func inDirectory(files map[string][]byte, work func(dir string) error) (map[string][]byte, error) {
	dir, err := os.MkdirTemp("", "keys")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	for name, data := range files {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			return nil, err
		}
	}
	if err := work(dir); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	result := map[string][]byte{}
	for _, entry := range entries {
		if result[entry.Name()], err = os.ReadFile(filepath.Join(dir, entry.Name())); err != nil {
			return nil, err
		}
	}
	return result, nil
}
