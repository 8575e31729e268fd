//! Compiles the catalogue's protobuf. `protox` is a protobuf compiler in Rust, so that no `protoc` is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let descriptors = protox::compile(["proto/meta.proto"], ["proto"])?;
    tonic_prost_build::configure()
        // Equal records have equal bytes.
        .btree_map(".")
        .build_client(false)
        .build_server(false)
        .compile_fds(descriptors)?;
    Ok(())
}
