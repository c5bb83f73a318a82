// Judges TLS servers with Go's crypto/tls and crypto/x509, as client-go sets them up.
//
// Each line of input names a port on 127.0.0.1, the expected host and the CA bundle.
// Each line of output is the refusal as a JSON string, which is empty for a trusted server.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
)

type question struct {
	Port   int
	Host   string
	Bundle []byte
	Chain  []byte // DER. If given, crypto/x509 judges it without a connection.
}

func verify(asked question, roots *x509.CertPool) error {
	chain, err := x509.ParseCertificates(asked.Chain)
	if err != nil {
		return err
	}
	others := x509.NewCertPool()
	for _, each := range chain[1:] {
		others.AddCert(each)
	}
	_, err = chain[0].Verify(x509.VerifyOptions{DNSName: asked.Host, Roots: roots, Intermediates: others})
	return err
}

func refusal(asked question) string {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(asked.Bundle)
	if len(asked.Chain) > 0 {
		if err := verify(asked, roots); err != nil {
			return err.Error()
		}
		return ""
	}
	config := &tls.Config{RootCAs: roots, ServerName: asked.Host}
	connection, err := tls.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", asked.Port), config)
	if err != nil {
		return err.Error()
	}
	connection.Close()
	return ""
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var asked question
		if input.Decode(&asked) != nil {
			return
		}
		output.Encode(refusal(asked))
	}
}
