# The image of model.yaml. It holds the weights, so that a new pod downloads nothing.
FROM python:3.12-slim
RUN pip install --no-cache-dir huggingface-hub==2.9.0 numpy==2.6.0 onnxruntime==1.32.0 tokenizers==1.0.1
RUN hf download Xenova/all-MiniLM-L6-v2 onnx/model.onnx tokenizer.json --local-dir /model \
    --revision 751bff37182d3f1213fa05d7196b954e230abad9
COPY serve.py /
USER 1000
CMD ["python", "/serve.py", "/model"]
