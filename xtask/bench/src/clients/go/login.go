// Logs in to a cluster with security, by Riak's client and by Go's own library, and writes a line for each thing that
// it tries: `passed NAME` or `failed NAME`.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"

	riak "github.com/basho/riak-go-client"
)

const bucket, key, value = "logins", "go", "written by Go"

func main() {
	authority, err := os.ReadFile(os.Getenv("RIAK_CACERT"))
	if err != nil {
		panic(err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(authority)
	config := &tls.Config{RootCAs: trusted, ServerName: os.Getenv("RIAK_HOST")}

	tell("a login over Protocol Buffers", overProtocolBuffers(config, "rosebud"))
	wrong := untilLogged(func() error { return overProtocolBuffers(config, "wrong") })
	tell("a wrong password over Protocol Buffers", refused(wrong, "Authentication failed"))
	tell("a login over HTTPS", overHTTPS(config, "rosebud"))
	tell("a wrong password over HTTPS", refused(overHTTPS(config, "wrong"), "401"))
}

func tell(name string, err error) {
	if err != nil {
		fmt.Printf("failed %s\n  %v\n", name, err)
		return
	}
	fmt.Printf("passed %s\n", name)
}

func refused(err error, why string) error {
	if err == nil {
		return errors.New("it is served")
	}
	if !strings.Contains(err.Error(), why) {
		return fmt.Errorf("it is not refused, but: %w", err)
	}
	return nil
}

// errorLog is where the client says why it can't log in: it tries for ever, and its caller waits.
type errorLog chan error

func (lines errorLog) Write(line []byte) (int, error) {
	select {
	case lines <- errors.New(string(line)):
	default:
	}
	return len(line), nil
}

func untilLogged(attempt func() error) error {
	ended := make(errorLog, 1)
	riak.SetErrorLogger(log.New(ended, "", 0))
	go func() { ended <- attempt() }()
	return <-ended
}

func overProtocolBuffers(config *tls.Config, password string) error {
	node, err := riak.NewNode(&riak.NodeOptions{
		RemoteAddress: net.JoinHostPort(os.Getenv("RIAK_HOST"), os.Getenv("RIAK_PORT")),
		AuthOptions:   &riak.AuthOptions{User: "ann", Password: password, TlsConfig: config},
	})
	if err != nil {
		return err
	}
	cluster, err := riak.NewCluster(&riak.ClusterOptions{Nodes: []*riak.Node{node}})
	if err != nil {
		return err
	}
	if err := cluster.Start(); err != nil {
		return err
	}
	object := &riak.Object{ContentType: "text/plain", Value: []byte(value)}
	store, err := riak.NewStoreValueCommandBuilder().WithBucket(bucket).WithKey(key).WithContent(object).Build()
	if err != nil {
		return err
	}
	if err := cluster.Execute(store); err != nil {
		return err
	}
	fetch, err := riak.NewFetchValueCommandBuilder().WithBucket(bucket).WithKey(key).Build()
	if err != nil {
		return err
	}
	if err := cluster.Execute(fetch); err != nil {
		return err
	}
	found := fetch.(*riak.FetchValueCommand).Response.Values
	if len(found) == 0 || string(found[0].Value) != value {
		return fmt.Errorf("read %v", found)
	}
	return nil
}

func overHTTPS(config *tls.Config, password string) error {
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	address := net.JoinHostPort(os.Getenv("RIAK_HOST"), os.Getenv("RIAK_HTTP_PORT"))
	ask := func(method, body string) (string, error) {
		url := fmt.Sprintf("https://%s/buckets/%s/keys/%s-https", address, bucket, key)
		request, err := http.NewRequest(method, url, strings.NewReader(body))
		if err != nil {
			return "", err
		}
		request.SetBasicAuth("ann", password)
		request.Header.Set("Content-Type", "text/plain")
		answer, err := client.Do(request)
		if err != nil {
			return "", err
		}
		defer answer.Body.Close()
		said, err := io.ReadAll(answer.Body)
		if err == nil && answer.StatusCode >= 300 {
			err = fmt.Errorf("%s: %s", answer.Status, said)
		}
		return string(said), err
	}
	if _, err := ask("PUT", value); err != nil {
		return err
	}
	if read, err := ask("GET", ""); err != nil || read != value {
		return fmt.Errorf("read %q: %v", read, err)
	}
	return nil
}
