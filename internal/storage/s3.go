package storage

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// s3Attempts is how often the client sends one request.
const s3Attempts = 3

// bucket is a Store in S3. Each object is one PUT, so there are no multipart uploads to limit its
// size or to abandon. Requests carry no checksum headers, which some compatible stores reject.
type bucket struct {
	client       *minio.Client
	name, prefix string
	// conditional sends If-None-Match with objects that must be new.
	conditional bool
}

// openBucket reads the URL parameters endpoint, region and conditional. Credentials come from the
// AWS environment variables, the shared credentials file or the instance's role.
func openBucket(u *url.URL) (Store, error) {
	params := u.Query()
	for name := range params {
		if !slices.Contains([]string{"endpoint", "region", "conditional"}, name) {
			return nil, fmt.Errorf("backup URL has the unknown parameter %q; use endpoint, region or conditional", name)
		}
	}
	endpoint, err := url.Parse(cmp.Or(params.Get("endpoint"), os.Getenv("AWS_ENDPOINT_URL_S3"),
		os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com"))
	isHTTP := err == nil && (endpoint.Scheme == "http" || endpoint.Scheme == "https")
	if !isHTTP || endpoint.Host == "" {
		return nil, fmt.Errorf("the S3 endpoint of bucket %s must be a URL such as https://HOST:PORT", u.Host)
	}
	client, err := minio.New(endpoint.Host, &minio.Options{
		Secure: endpoint.Scheme == "https", MaxRetries: s3Attempts,
		Region: cmp.Or(params.Get("region"), os.Getenv("AWS_REGION")),
		Creds: credentials.NewChainCredentials([]credentials.Provider{
			&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}, &credentials.IAM{},
		}),
	})
	if err != nil {
		return nil, fmt.Errorf("configure S3 bucket %s: %w", u.Host, err)
	}
	b := &bucket{client: client, name: u.Host, conditional: params.Get("conditional") != "false"}
	if prefix := strings.Trim(u.Path, "/"); prefix != "" {
		b.prefix = prefix + "/"
	}
	return b, nil
}

// Put implements Store.
func (b *bucket) Put(ctx context.Context, key string, data []byte, replace bool) error {
	opts := minio.PutObjectOptions{DisableMultipart: true, DisableContentSha256: true}
	if b.conditional && !replace {
		opts.SetMatchETagExcept("*")
	}
	_, err := b.client.PutObject(ctx, b.name, b.prefix+key, bytes.NewReader(data), int64(len(data)), opts)
	if minio.ToErrorResponse(err).StatusCode == http.StatusPreconditionFailed {
		return ErrExists
	}
	return err
}

// Get implements Store.
func (b *bucket) Get(ctx context.Context, key string) ([]byte, error) {
	body, info, _, err := minio.Core{Client: b.client}.GetObject(ctx, b.name, b.prefix+key, minio.GetObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, ErrNotFound
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()
	buf := bytes.NewBuffer(make([]byte, 0, min(max(info.Size, 0), maxObjectBytes)+bytes.MinRead))
	_, err = buf.ReadFrom(io.LimitReader(body, maxObjectBytes))
	return buf.Bytes(), err
}

// List implements Store.
func (b *bucket) List(ctx context.Context, dir string, recursive bool) ([]string, error) {
	prefix := b.prefix
	if dir != "" {
		prefix += dir + "/"
	}
	var names []string
	for o := range b.client.ListObjectsIter(ctx, b.name,
		minio.ListObjectsOptions{Prefix: prefix, Recursive: recursive}) {
		if o.Err != nil {
			return nil, o.Err
		}
		name, isDir := strings.CutSuffix(strings.TrimPrefix(o.Key, prefix), "/")
		if name != "" && !(isDir && recursive) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, ctx.Err()
}

// Delete implements Store.
func (b *bucket) Delete(ctx context.Context, key string) error {
	return b.client.RemoveObject(ctx, b.name, b.prefix+key, minio.RemoveObjectOptions{})
}
